"""What members count of changes: as etcd's storage does, operations and not requests."""

from __future__ import annotations

from trouped.base.records import slotted


@slotted
class Counts:
    """Carried out so far, also in what was rolled back; whoever reads them begins anew.

    `puts` are keys put, in txns too, `put_bytes` their keys and values. `deletes` are deletions of
    a key or a range, one for each key of a revoked lease. `txns` are requests of more than one
    operation, a look at what was there before being one. `refused` has the kv.batch.Op of each
    request that was not carried out.
    """

    puts: int = 0
    put_bytes: int = 0
    deletes: int = 0
    txns: int = 0
    refused: bytes = b""
