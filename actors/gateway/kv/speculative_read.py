"""An optimisation: executes a single linearizable read while its ReadIndex is still in flight.

When a client sends one read at a time, most of the latency is spent waiting for processes to wake
up. The gateway would be idle during the ReadIndex round trip to the raft node, so it executes the
read speculatively. This takes the SQLite query and the encoding of the response off the critical
path. One client of three members completes about 8 % more gets; concurrent clients gain little.

The speculative result is sent only if the read transaction that produced it had already applied the
index that the ReadIndex then confirms. Such a result is linearizable, because the transaction began
after the read arrived and includes every write committed before then. Otherwise the result is
discarded and reads.py serves the read as usual.
"""

from __future__ import annotations

from trouped.api.backend import Found
from trouped.base.records import slotted
from trouped.kv.errors import EtcdError
from trouped.net.containment import fail_request, guarded
from trouped.net.grpc.connection import Call
from trouped.storage.read.reader import View

SpeculativeResult = tuple[bytes, int]
"""A response, and the applied index of the view that it was read from."""


@slotted
class SpeculativeRead:
    """Holds a gateway's newest linearizable read, to run it before its ReadIndex is confirmed."""

    query: Found | None = None
    """Computes the response from a view. None if there is no candidate."""
    pays_off: bool = False
    """Whether the last ReadIndex confirmed an index that the database had already applied.

    If not, writes are in flight and the next speculative result would probably be discarded.
    """

    def execute(self, view: View, call: Call) -> SpeculativeResult | None:
        """Run the pending `query` on `view` and clear it, so that it runs only once.

        Returns the response with the view's applied index. Returns None if the query fails or
        produces no response from this view.
        """
        query, self.query = self.query, None
        assert query is not None, "there is no read to execute speculatively"
        try:
            response = query(view)
        except EtcdError:
            return None  # only a view that is known to be fresh may refuse the read
        except Exception as error:  # noqa: BLE001
            fail_request(call, error)
            return None
        return None if response is None else (response, view.applied_index)


def reply_if_fresh(call: Call, result: SpeculativeResult, confirmed_index: int) -> bool:
    """Send a speculative result and return True, unless it is older than the confirmed index."""
    response, applied_index = result
    if applied_index < confirmed_index:
        return False
    if not call.closed:
        guarded(call, call.reply, response)()
    return True
