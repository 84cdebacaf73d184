"""A private descriptor pool for etcd's protobuf messages.

In protobuf's default pool a message name can be registered only once per process, so importing this
package together with another etcd client would fail. There is also no runtime version check, so any
protobuf version that setup.cfg allows works.
"""

from typing import Any

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal import builder
from google.protobuf.message import DecodeError, Message

try:
    from google._upb import _message as upb
except ImportError:  # only the pure-Python protobuf is installed
    upb = None

POOL = DescriptorPool()


def make(serialized: bytes, scope: dict[str, Any]) -> FileDescriptor:
    """Register a .proto file and define its classes in `scope`, as protoc's own code would."""
    file = POOL.AddSerializedFile(serialized)
    builder.BuildMessageAndEnumDescriptors(file, scope)
    builder.BuildTopDescriptorsAndMessages(file, scope["__name__"], scope)
    return file


def parse_trusted(message_type: type[Message], data: bytes) -> Message:
    """Parse a message that trouped itself produced, without a limit on nesting depth.

    The response to the deepest txn that protobuf parses is one level deeper than that txn. Never
    use this for a client's bytes: without the limit they could overflow the C stack.
    """
    try:
        return message_type.FromString(data)
    except DecodeError:
        if upb is None:
            raise
    upb.SetAllowOversizeProtos(True)
    try:
        return message_type.FromString(data)
    finally:
        upb.SetAllowOversizeProtos(False)
