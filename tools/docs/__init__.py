"""The tools that make the documentation. `make docs` runs the first.

- `site`: builds the site, with the `playground_site`
- `api_reference`, `cli_reference`: the pages that the site takes from the docstrings
- `picture`, `screenshot`: the pictures of the README and of the lessons
"""
