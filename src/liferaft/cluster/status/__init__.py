"""What a node reports about itself.

- `report`: the contents of a report, and the interface through which clients ask for it
- `events`: log lines about elections, snapshots and slow disks
"""
