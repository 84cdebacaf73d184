"""The gateway's part of the audit log (--audit-log). It is imported only if that flag is set.

grpc_calls.py and http_requests.py observe how requests end, and membership.py observes the member
list. lines.py turns each outcome into a line of JSON. sender.py passes the lines to the supervisor,
which writes the file (supervisor/logs/audit_writer.py). No step waits for the next one.

The log is kept here and not in the applier, because only a gateway knows a client's address and
sees the requests that never reach Raft.
"""
