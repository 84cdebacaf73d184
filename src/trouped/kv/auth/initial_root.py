"""The requests with which a cluster that has never had users protects itself.

They are those that an operator would send, so they need no operation of their own. Each
has no effect the second time, so any number of members may send them, and resume after a crash.
"""

from base64 import b64encode

from trouped.etcdpb.rpc_pb2 import AuthUserAddRequest, AuthUserGrantRoleRequest
from trouped.kv.auth.management import AuthOp
from trouped.kv.auth.state import ROOT, AuthState


def needs_root(state: AuthState) -> bool:
    """Return whether authentication is off, and nothing but `root_requests` has changed the state.

    `auth disable` raises the auth revision, so a member does not undo it by itself.
    """
    own_changes = (ROOT in state.users) + state.is_root(ROOT)
    return not state.enabled and state.revision <= AuthState().revision + own_changes


def root_requests(password_hash: bytes) -> list[bytes]:
    """Return the AUTH requests that create root, grant it its role and enable authentication."""
    add = AuthUserAddRequest(name=ROOT, hashedPassword=b64encode(password_hash).decode())
    grant = AuthUserGrantRoleRequest(user=ROOT, role=ROOT)
    return [
        bytes((AuthOp.USER_ADD,)) + add.SerializeToString(),
        bytes((AuthOp.USER_GRANT_ROLE,)) + grant.SerializeToString(),
        bytes((AuthOp.ENABLE,)),
    ]
