"""The files that describe a run.

- `events`: observes the nodes, and describes each state change as a JSON object.
- `timeline`: draws the state changes and the faults on an HTML page.
- `recording`: collects the data during a run, and writes both files at its end.
"""
