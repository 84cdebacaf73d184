"""A pool of our own for etcd's messages, and their classes.

In protobuf's default pool every message has one owner in a process: with another client of etcd
beside this package, whichever is imported second would fail. Versions aren't compared either, so
that any protobuf that setup.cfg allows will do.

protobuf's own way to make the classes loads its implementation in Python first, beside the one in C
that is used, and the messages that describe messages: more than all the rest that a member needs of
it. Where the one in C is, it is asked alone.
"""

import sys
from types import ModuleType

try:
    from google._upb import _message as upb
except ImportError:  # protobuf in Python only
    upb = None
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message import DecodeError, Message

TYPE_INT64, TYPE_UINT64, TYPE_INT32, TYPE_BOOL, TYPE_STRING = 3, 4, 5, 8, 9
TYPE_BYTES, TYPE_UINT32, TYPE_ENUM = 12, 13, 14
"""Of fields, as protobuf's FieldDescriptor has them."""
DESCRIPTOR_MODULE = "google.protobuf.descriptor_pb2"
if upb is None:
    from google.protobuf.descriptor_pool import DescriptorPool
else:
    DescriptorPool = upb.DescriptorPool
POOL = DescriptorPool()


def make(serialized, scope):
    """Make what a .proto file describes: its descriptor, and classes, enums and values in `scope`."""
    if upb is None:
        from google.protobuf.internal import builder

        file = POOL.AddSerializedFile(serialized)
        builder.BuildMessageAndEnumDescriptors(file, scope)
        builder.BuildTopDescriptorsAndMessages(file, scope["__name__"], scope)
        return file
    file = _added(serialized)
    for name, enum in file.enum_types_by_name.items():
        scope[name] = EnumTypeWrapper(enum)
        scope.update({value.name: value.number for value in enum.values})
    for name, message in file.message_types_by_name.items():
        scope[name] = _class(message, scope["__name__"], "")
    return file


def parse_trusted(message_type: type[Message], data: bytes) -> Message:
    """Parse a message of our own making, however deeply it is nested.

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


def _added(serialized):
    """Add a file to the pool, which first loads what only options in a file need: ours have none.

    Whoever asks for options later has it loaded then.
    """
    if DESCRIPTOR_MODULE in sys.modules:
        return POOL.AddSerializedFile(serialized)
    sys.modules[DESCRIPTOR_MODULE] = ModuleType(DESCRIPTOR_MODULE)
    try:
        return POOL.AddSerializedFile(serialized)
    finally:
        del sys.modules[DESCRIPTOR_MODULE]


def _class(described, module, outer):
    name = outer + described.name
    inner = described.nested_types_by_name.items()
    body = {key: _class(message, module, f"{name}.") for key, message in inner}
    body |= {"DESCRIPTOR": described, "__module__": module, "__qualname__": name}
    return upb.MessageMeta(described.name, (Message,), body)
