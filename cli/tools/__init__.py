"""The `troupectl` commands that need no running local member: snapshot, defrag and isolate."""
