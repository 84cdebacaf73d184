"""What the raft node and the transport both need in order to talk to peers."""
