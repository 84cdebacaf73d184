"""ZeroMQ mailboxes between the processes of one member."""
