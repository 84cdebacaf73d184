"""Shrinks trouped's size thresholds, so that a few short keys take the paths for large data.

A threshold chooses between two paths or divides work into steps, and must not change any answer.
Add each new one to THRESHOLDS. Limits that refuse a request do not belong there.

A server runs this file as `sitecustomize`. The values are replaced as each module is compiled, so
they also reach default arguments, derived constants and importing modules.
"""

import ast
from importlib.machinery import SourceFileLoader
from types import CodeType
from typing import Final

BYTES: Final = 24
COUNT: Final = 3
"""The values of the thresholds with and without "bytes" in their names."""
THRESHOLDS: Final = {
    "actors.applier.actor": "HELD_BYTES_MAX",
    "actors.applier.publisher": "UNREPORTED_BYTES_MAX ROWS_MAX",
    "actors.gateway.kv.lease_calls": "BATCH_MAX",
    "actors.gateway.kv.proposals": "BATCH_REQUESTS_MAX BATCH_BYTES_MAX RESEND_BYTES_MAX",
    "actors.gateway.kv.quota": "LARGE_WRITE_BYTES",
    "actors.gateway.kv.scans": "LARGE_BYTES JOIN_BYTES_MAX",
    "actors.gateway.list_queue": "SMALL_BYTES",
    "actors.gateway.v2.watches": "READ_EVENTS",
    "actors.gateway.watch.history_scan": (
        "SLICE_ROWS SLICE_ROWS_MIN SLICE_BYTES LIVE_BYTES CURSOR_BYTES FEW_ROWS_BYTES"
    ),
    "actors.gateway.watch.previous_pairs": "BYTES_MAX READ_BYTES_MAX",
    "actors.mirror.copier": "LEASES_AT_ONCE LEASES_PER_POLL EVENTS_AT_ONCE",
    "actors.raft_node.apply_queue": "APPLY_BYTES_MAX READ_BACK_ENTRIES_MAX",
    "actors.raft_node.batching.bulk_delay": "BULK_BYTES_PER_SECOND",
    "actors.raft_node.catch_up": "STEP_BYTES",
    "actors.raft_node.core": "MSG_BYTES_MAX INFLIGHT_MAX",
    "actors.source.verification": "VALUE_BYTES_MAX",
    "api.json.call": "UNSLICED_BYTES_MAX",
    "api.json.large_responses": "STEP_BYTES",
    "api.v2.form": "_UNESCAPED_AT_ONCE",
    "api.v2.keys": "SHORT_PIECES SHORT_CHARACTERS PREFETCH_MAX",
    "api.v2.responses": "PAGE_NODES FIRST_NODES PAGE_BYTES",
    "api.v3.kv": "SMALL_RESPONSE_BYTES",
    "api.v3.watch": "BATCH_BYTES UNBATCHED_BYTES",
    "kv.auth.state": "CACHE_BYTES_MAX",
    "kv.encoding": "NUMBERS_KEPT",
    "kv.pages": "PAGE_BYTES",
    "kv.response_size": "BODY_BYTES_MAX ENTRY_BYTES_MAX SHORT_BODY_BYTES_MAX",
    "kv.v2.rows": "CHILDREN_BYTES_MAX",
    "kv.v2.text": "TEXT_BYTES_MAX _LONG",
    "kv.writer": "MERGED_KEYS_MAX BUFFER_BYTES_MAX",
    "net.client.calls": "BUFFER_BYTES",
    "net.grpc.call": "_JOIN_BYTES_MAX",
    "net.grpc.frames": "_PIECE_BYTES_MIN",
    "net.http.http2": "stream_queue_bytes",
    "policy.lease_expiry": "STEP_CLOCKS",
    "policy.migration.changes": "BATCH_BYTES",
    "storage.db.bulk_delete": "ROWS",
    "storage.db.leases": "PAGE_LEASES",
    "storage.db.queries": "SLICE_KEYS",
    "storage.db.row_search": "FIRST_ROWS ROWS_MAX PROBE_ROWS",
    "storage.db.sessions": "ROW_BYTES_KEPT PACKER_BYTES_MAX",
    "storage.db.v2_tree": "LOOK_UP_BYTES EVENTS_ROW_BYTES BUFFER_BYTES_MAX",
    "storage.db.zero_tails": "LONG_ROW_BYTES",
    "storage.read.events": "COMPARED_KEY_BYTES_MAX",
    "storage.read.history_hash": "ROWS_MAX BYTES_MAX",
    "storage.read.piece_cache": "KEYS_MIN",
    "storage.read.range_counts": "BLOCK_KEYS HISTORY_ROWS",
    "storage.read.range_pieces": "RUN_KEYS MERGE_KEYS RUN_BYTES",
    "storage.read.reader": "TXN_BYTES_MAX",
    "storage.read.state_hash": "_ROWS _EVENTS_BYTES",
    "storage.read.v2_scan": "PIECE_BYTES",
    "storage.read.windows": "WINDOW_KEYS BATCH_BYTES",
}
_original_code = SourceFileLoader.get_code


def shrunk_code(loader: SourceFileLoader, module: str) -> CodeType | None:
    """Compile a module with tiny thresholds, if it has any. The result is never cached."""
    package, _, rest = module.partition(".")
    if package != "trouped" or rest not in THRESHOLDS:
        return _original_code(loader, module)
    tree = ast.parse(loader.get_data(loader.path))
    shrink(module, tree)
    return compile(tree, loader.path, "exec", dont_inherit=True)


def shrink(module: str, tree: ast.Module) -> None:
    names = THRESHOLDS.get(module.removeprefix("trouped."), "").split()
    classes = [node for node in tree.body if isinstance(node, ast.ClassDef)]
    for node in (node for scope in (tree, *classes) for node in scope.body):
        if isinstance(node, ast.AnnAssign) and (name := ast.unparse(node.target)) in names:
            value = BYTES if "bytes" in name.lower() else COUNT
            node.value = ast.copy_location(ast.Constant(value), node)
            names.remove(name)
    assert not names, f"{module} no longer defines {names}"


if __name__ == "sitecustomize":
    SourceFileLoader.get_code = shrunk_code
