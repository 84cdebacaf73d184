"""A private descriptor pool for etcd's protobuf messages, and the code that builds their classes.

In protobuf's default pool a message name can be registered only once per process, so importing this
package together with another etcd client would fail. There is also no runtime version check, so any
protobuf version that setup.cfg allows works.

protobuf's usual class builder first imports its pure-Python implementation and the descriptor
messages, even when the C implementation is used. That costs more than everything else that a member
needs from protobuf. So if the C implementation (upb) is available, it is called directly.
"""

import sys
from types import ModuleType

try:
    from google._upb import _message as upb
except ImportError:  # only the pure-Python protobuf is installed
    upb = None
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message import DecodeError, Message

TYPE_INT64, TYPE_UINT64, TYPE_INT32, TYPE_BOOL, TYPE_STRING = 3, 4, 5, 8, 9
TYPE_BYTES, TYPE_UINT32, TYPE_ENUM = 12, 13, 14
"""Field type numbers, as in protobuf's FieldDescriptor."""
DESCRIPTOR_MODULE = "google.protobuf.descriptor_pb2"
if upb is None:
    from google.protobuf.descriptor_pool import DescriptorPool
else:
    DescriptorPool = upb.DescriptorPool
POOL = DescriptorPool()


def make(serialized, scope):
    """Register a .proto file, define its classes and enums in `scope`, return its descriptor."""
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


def _added(serialized):
    """Add a file to the pool without importing descriptor_pb2, by stubbing that module.

    It is needed only for options, which our files do not have. Code that asks for options later
    imports it then.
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
