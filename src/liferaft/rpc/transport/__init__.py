"""The transport: connections that carry frames between two processes.

`rpc` passes each frame to `Transport.send`, and gets frames in `Receiver.frames_received`. `rpc`
does not know which transport is in use: a `Network` makes the connections, from an `Address`.

    base         Network, Listener, Transport, Receiver: the interface of all transports
    address      Address: "127.0.0.1:7400", "unix:/path", "memory:name"
    system       SystemNetwork: TCP, TLS and Unix sockets behind one Network
    tcp, unix    connecting and listening, with an error message for each cause
    accept_loop  accepts TCP connections on Windows
    exposure     which listeners may use an address other than loopback
    names        host names with several IP addresses
    tls          certificates
    reloading    WatchedFiles: loads certificates or tokens again when their files change
    checked      CheckedNetwork: refuses revoked servers and false nodes, and protects a token
    tls_session  TlsSession: the encryption of one connection, without I/O
    tls_stream   TlsStream: runs the handshake and a TlsSession below a StreamTransport
    stream       StreamTransport: one connected socket. Batches writes, limits memory and time
    line_socket  LineSocket: a connection that a thread uses without the event loop
    frames       the length prefix of a frame, and FrameSplitter
    fairness     FairScheduler and Budget: no client may take all time or memory of a server
    unsent       UnsentBudget: stops large replies while clients have too many unread ones
    leaky        LeakySocket, LeakyNetwork: drop, delay, duplicate and reorder frames on purpose
    descriptors  the limit on open files; closing sockets in forked processes
"""
