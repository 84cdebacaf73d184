"""The protocol with which one member's snapshotter sends a snapshot file to another member's.

    sender                                   receiver
    Offer(id, size, checksum, payload)  ->
                                        <-   Accept(id, offset)       where to start or resume
    Chunk(id, offset, crc, data) ...    ->
                                        <-   Ack(id, offset)          all bytes before it arrived
                                        <-   Done(id, ok, reason)

Rules:
1. Any message may be lost. While the transfer makes no progress the sender repeats its Offer, and
   the receiver, even after a restart, answers with an Accept that says where to resume. The
   sender goes back only if that is before what it had sent ahead of the Offer.
2. A chunk is stored only if it starts where the previous one ended, has the right CRC and fits the
   file size. Any other chunk is counted and dropped. The receiver answers a chunk after a gap or a
   damaged chunk with an Accept, and a duplicate with an Ack.
3. At most WINDOW_CHUNKS chunks are unacknowledged. Their size follows the link's window.
4. The file is trusted only if its SHA-256 and its contents match the Offer
   (storage.maintenance.snapshot.verify).
5. A receiver that has part of any snapshot starts at 0, and the sender omits the blocks that are
   the same (delta.py).

The message tags are separate from those used inside a member (actors/wire.py), because peers may
run another trouped release. Tags are never reused, and new fields are only appended.
"""

from typing import Any, Final, cast

import msgpack
from google_crc32c import value as crc32c

from trouped.actors.peering.codec import PeerMessageError, decode_peer
from trouped.base.records import frozen
from trouped.raft.messages import MsgSnap
from trouped.storage.maintenance.snapshot import CHECKSUM_BYTES
from trouped.transport.local.codec import Codec

CHUNK_BYTES: Final = 256 << 10
CHUNK_BYTES_MAX: Final = 1 << 20
WINDOW_CHUNKS: Final = 8
RETRY_SECONDS: Final = 0.5
RETRY_SECONDS_MAX: Final = 4.0
SILENCE_SECONDS_MAX: Final = 30.0


class TransferError(ValueError):
    """A message from a peer's snapshotter is malformed or unusable. The text gives the reason."""


@frozen
class Offer:
    """Sender to receiver: offers a snapshot file of `size` bytes with the SHA-256 `checksum`.

    `payload` is the encoded Raft MsgSnap.
    """

    id: int
    size: int
    checksum: bytes
    payload: bytes
    can_omit: bool = True  # unused, but release 0.9 expects the next field in its place
    has_page_checksums: bool = False


@frozen
class Accept:
    """Receiver to sender: start or resume sending the snapshot file at byte `offset`.

    The sender goes back to `offset`, unless the later bytes are still on their way (rule 1).
    """

    id: int
    offset: int
    sums: bytes = b""
    """The checksums of the blocks that the receiver has from `offset` on."""


@frozen
class Chunk:
    """Sender to receiver: the file's bytes starting at `offset`, with their CRC-32C."""

    id: int
    offset: int
    crc: int
    data: bytes
    omitted: bytes = b""
    """For each block, whether `data` leaves it out. The CRC covers those blocks too."""


@frozen
class Ack:
    """Receiver to sender: all bytes before `offset` have been received."""

    id: int
    offset: int
    sums: bytes = b""
    """As in Accept."""


@frozen
class Done:
    """Receiver to sender: the transfer has ended.

    With `ok`, the file was verified and passed to the raft node. Otherwise `reason` says what
    failed.
    """

    id: int
    ok: bool
    reason: str


Message = Offer | Accept | Chunk | Ack | Done
_codec: Final = Codec({1: Offer, 2: Accept, 3: Chunk, 4: Ack, 5: Done})
_FIELD_TYPES: Final[dict[type, tuple[type, ...]]] = {
    Offer: (int, int, bytes, bytes, bool, bool),
    Accept: (int, int, bytes),
    Chunk: (int, int, int, bytes, bytes),
    Ack: (int, int, bytes),
    Done: (int, bool, str),
}


def encode(body: Message) -> bytes:
    """Serialise a transfer message as a peer payload."""
    return _codec.encode(body)


def decode(payload: bytes) -> Message:
    """Parse a peer payload into a transfer message. Raises TransferError."""
    try:
        body: Any = _codec.decode(payload)
    except (ValueError, TypeError, LookupError, msgpack.UnpackException) as error:
        raise TransferError(f"malformed snapshot transfer message: {error}") from error
    values = [getattr(body, name) for name in body.__slots__]
    if not all(map(isinstance, values, _FIELD_TYPES[type(body)], strict=False)):
        raise TransferError(f"{type(body).__name__} has a field of the wrong type")
    return cast(Message, body)


def validate_offer(offer: Offer, sender: int, own_id: int) -> MsgSnap:
    """Validate an Offer from member `sender`, and return its MsgSnap. Raises TransferError."""
    try:
        found = decode_peer(offer.payload)
    except PeerMessageError as error:
        raise TransferError(f"offer has no valid MsgSnap: {error}") from error
    if not isinstance(found, MsgSnap):
        raise TransferError(f"offer holds a {type(found).__name__}, not a MsgSnap")
    if found.from_ != sender or found.to != own_id:
        raise TransferError(f"offer from {found.from_:x} to {found.to:x} came from {sender:x}")
    metadata = found.snapshot.metadata
    if metadata.index <= 0 or metadata.term <= 0 or metadata.term > found.term:
        raise TransferError(
            f"offer has an invalid position: index {metadata.index}, term {metadata.term}"
        )
    if offer.size <= 0 or len(offer.checksum) != CHECKSUM_BYTES:
        raise TransferError("offer has no valid size or checksum")
    return found


def is_valid_chunk(chunk: Chunk, size: int) -> bool:
    """Return whether a chunk has the right CRC and fits into a file of `size` bytes."""
    length = len(chunk.data)
    fits = 0 < length <= CHUNK_BYTES_MAX and 0 <= chunk.offset <= size - length
    return fits and bool(crc32c(chunk.data) == chunk.crc)
