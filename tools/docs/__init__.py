"""The tools that make the documentation. `make docs` runs the first two.

- `cli_reference`: writes docs/reference/cli.md from the help of the commands
- `site`: builds the site, with the pages of `api_reference` and the `playground_site`
- `picture`, `screenshot`: the pictures of the README and of the lessons
"""
