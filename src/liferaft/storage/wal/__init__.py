"""The write-ahead log: the entries, the term and the vote of one node.

**Writing.** `log.WriteAheadLog.append` queues entries and the hard state, and `flush` starts the
write. The writer takes the whole queue as one *batch*, encodes it as one *record*, writes the
record to the newest *segment* (a preallocated file) and syncs the file once. Then it reports the
batch as stored, and the node sends the replies that waited for it. File operations run on the
disk's thread, with one exception: if the disk is fast (`disk.DiskSpeed`) and the writer is idle,
`flush` writes a small batch itself, on the event loop. A busy leader prevents this with
`may_block=False`.

**Opening.** `recovery.recover` reads all records and verifies their checksums. An interrupted last
write was never reported as stored, so it is cut off. Any other damage may have hit acknowledged
entries, so the node does not start.

Modules:

- `log`: the queue of appends, the task that writes it, and reading
- `stored_log`: writes a batch as a record, and begins and drops segments
- `recovery`: reading the log when the node starts
- `index`: the term and the file position of each entry, in memory
- `segment`: creating, writing and reading the files
- `records`: the byte format
"""
