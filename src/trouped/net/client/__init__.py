"""The client of etcd's API that `troupectl`, scenarios, discovery, migration and the proxy share.

    client.py     logs in, and decides whether a request may be sent again
    session.py    the token of one connection, and its renewal
    upstream.py   keeps one connection to a cluster, and fails over
    dialer.py     connects to the first endpoint that answers
    calls.py      calls on one connection, with no credentials but their caller's

The gRPC proxy stops at `Upstream`, because it passes on its clients' tokens and has none itself.
"""
