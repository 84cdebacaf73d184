"""Shared by the tests of exposition and other test modules."""

from __future__ import annotations

_NO_LOOP = "no stream has a loop of its own: all watchers of a turn are served in one pass"
ABSENT = {
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds": _NO_LOOP,
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds": _NO_LOOP,
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds": _NO_LOOP,
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds": _NO_LOOP,
    "etcd_debugging_store_reads_total": "there when the v2 API was used",
    "etcd_debugging_store_writes_total": "there when the v2 API was used",
    "etcd_server_go_version": "python_info tells what it runs on",
}
"""What dashboards may ask for and do not find, and why.

go_* neither: figures of a runtime that is not here would be read as its own. What is behind them is
in process_* for the member and in trouped_actor_* for each process.
"""
