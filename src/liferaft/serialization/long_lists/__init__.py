"""The fast paths for long lists, which treat the same field of many values as one *column*.

A replay runs them. Each gives the result of the path for single values, or declines.

- `columns`: splits a list of rows, so that it is converted without a step for each cell
- `column_comparison`: finds quickly that many values equal their decoded copies
"""
