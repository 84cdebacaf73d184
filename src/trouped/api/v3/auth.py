"""The etcdserverpb.Auth service: users, roles, permissions and password authentication.

Rules:

1. Changes go through the Raft log, with any password replaced by its bcrypt hash. The caller's
   permission is checked before a password is hashed, and again when the change is applied. The
   state machine checks only the role, so the token is checked on a linearizable view in between.
2. Reads are linearizable. This matches etcd, which sends even Auth reads through the Raft log.
3. Authenticate verifies the password, and then registers a simple token through the Raft log. If
   users change between those two steps, the password is verified again.
"""

from collections.abc import Callable
from functools import partial, partialmethod
from typing import Any, Final, Protocol, cast

from google.protobuf.message import Message

from trouped.api.auth.root_password import PASSWORD_BYTES_MAX
from trouped.api.auth.tokens import KEEP_ALL, SimpleTokens, digest, new_letters
from trouped.api.backend import Backend, View, Waiter
from trouped.api.v3.kv import parsed
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.auth_pb2 import Permission
from trouped.kv.auth.management import AuthOp, encode_token
from trouped.kv.auth.state import ROOT
from trouped.kv.batch import Op
from trouped.kv.errors import (
    AUTH_FAILED,
    AUTH_NOT_ENABLED,
    NO_PASSWORD_USER,
    PASSWORD_CHECKED_EARLY,
    ROLE_NOT_FOUND,
    USER_NOT_FOUND,
    Code,
    EtcdError,
    Status,
)
from trouped.net.containment import guarded
from trouped.net.grpc.connection import Call

TOO_LONG: Final = f"bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes"
MUST_STAY_ON: Final = (
    "trouped: authentication cannot be disabled at a member with --initial-root-password-file; "
    "first restart all members without that flag"
)
NOT_BASE64: Final = "?"
"""Replaces a password hash with wrong padding, so that every member refuses it, as etcd does.

Python 3.11 decodes base64 with excess padding and later versions do not, so members would diverge.
A stricter state machine would diverge from earlier releases instead.
"""


class Hasher(Protocol):
    """Hashes and verifies passwords without blocking the event loop.

    Each request ends with a call of either `done` or `asker.fail`.
    """

    def hash(self, password: str, done: Callable[[bytes], None], asker: Waiter) -> None:
        """Hash `password`, then call `done` with the hash."""

    def check(
        self, password: str, hashed: bytes, done: Callable[[bool], None], asker: Waiter
    ) -> None:
        """Compare `password` with `hashed`, then call `done` with whether they match."""


class AuthService:
    """The methods of etcdserverpb.Auth."""

    def __init__(self, backend: Backend, passwords: Hasher, *, must_stay_on: bool) -> None:
        """`must_stay_on` means that this member would not start again without authentication."""
        self._must_stay_on = must_stay_on
        self._backend = backend
        self._authenticator = backend.guard
        self._passwords = passwords

    # --- changes ----------------------------------------------------------------------------------

    def _change(self, kind: AuthOp, request_type: type[Message], call: Call, data: bytes) -> None:
        """Propose a request unchanged."""
        if parsed(request_type, call, data) is not None:
            self._authorize_change(call, partial(self._propose, kind, data, call))

    auth_enable = partialmethod(_change, AuthOp.ENABLE, pb.AuthEnableRequest)
    user_delete = partialmethod(_change, AuthOp.USER_DELETE, pb.AuthUserDeleteRequest)
    user_grant_role = partialmethod(_change, AuthOp.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest)
    user_revoke_role = partialmethod(_change, AuthOp.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest)
    role_add = partialmethod(_change, AuthOp.ROLE_ADD, pb.AuthRoleAddRequest)
    role_delete = partialmethod(_change, AuthOp.ROLE_DELETE, pb.AuthRoleDeleteRequest)
    role_grant_permission = partialmethod(
        _change, AuthOp.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest
    )
    role_revoke_permission = partialmethod(
        _change, AuthOp.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest
    )

    def _propose(self, kind: AuthOp, data: bytes, call: Call) -> None:
        check = partial(self._authenticator.check_root, call)
        self._backend.propose_if(check, Op.AUTH, bytes((kind,)) + data, call)

    def _authorize_change(self, call: Call, proceed: Callable[[], None]) -> None:
        """Call `proceed` if the caller has the root role."""

        def serve(view: View, call: Call) -> None:
            self._authenticator.check_root(call, view)
            self._backend.soon(guarded(call, proceed))

        self._backend.read(call, serve, serializable=True)

    def auth_disable(self, call: Call, data: bytes) -> None:
        """Disable authentication. If it was never configured, reply without a Raft proposal."""
        if parsed(pb.AuthDisableRequest, call, data) is None:
            return

        def serve(view: View, call: Call) -> None:
            if self._must_stay_on:
                self._authenticator.check_root(call, view)
                call.finish(Code.FAILED_PRECONDITION, MUST_STAY_ON)
            elif view.auth is None:
                call.reply(self._backend.header(view.revision))
            else:
                self._backend.soon(guarded(call, self._propose, AuthOp.DISABLE, data, call))

        self._backend.read(call, serve, serializable=False)

    def user_add(self, call: Call, data: bytes) -> None:
        """Add a user, with a password unless the `no_password` option is set."""
        request = parsed(pb.AuthUserAddRequest, call, data)
        if request is None:
            return
        if request.options.no_password:
            request.password = ""
            data = request.SerializeToString()
            self._authorize_change(call, partial(self._propose, AuthOp.USER_ADD, data, call))
        else:
            self._hash_and_propose(call, request, AuthOp.USER_ADD)

    def user_change_password(self, call: Call, data: bytes) -> None:
        """Change a user's password. The request may carry a hash instead of the password."""
        request = parsed(pb.AuthUserChangePasswordRequest, call, data)
        if request is None:
            return
        if request.password:
            self._hash_and_propose(call, request, AuthOp.USER_CHANGE_PASSWORD)
            return
        if _has_wrong_padding(request.hashedPassword):
            request.hashedPassword = NOT_BASE64
            data = request.SerializeToString()
        self._authorize_change(
            call, partial(self._propose, AuthOp.USER_CHANGE_PASSWORD, data, call)
        )

    def _hash_and_propose(self, call: Call, request: Any, kind: AuthOp) -> None:
        """Replace the password in a request with its hash, then propose the request.

        As in etcd, a password that is too long is rejected before the caller's permission is
        checked.
        """
        if len(request.password.encode()) > PASSWORD_BYTES_MAX:
            call.finish(Code.UNKNOWN, TOO_LONG)
            return

        def done(hashed: bytes) -> None:
            request.hashedPassword = _base64(hashed)
            request.password = ""
            self._propose(kind, request.SerializeToString(), call)

        self._authorize_change(call, lambda: self._passwords.hash(request.password, done, call))

    # --- passwords --------------------------------------------------------------------------------

    def authenticate(self, call: Call, data: bytes) -> None:
        """Verify a user name and password, and respond with a token."""
        request = parsed(pb.AuthenticateRequest, call, data)
        if request is not None:
            _Authentication(self._backend, self._passwords, call, request).begin()

    # --- reads ------------------------------------------------------------------------------------

    def _read(self, call: Call, answer: Callable[[View], Message]) -> None:
        def serve(view: View, call: Call) -> None:
            body = answer(view).SerializeToString()
            call.reply(self._backend.header(view.revision) + body)

        self._backend.read(call, serve, serializable=False)

    def auth_status(self, call: Call, data: bytes) -> None:
        """Report whether authentication is enabled. Needs no token, but rejects an invalid one."""
        if parsed(pb.AuthStatusRequest, call, data) is None:
            return

        def answer(view: View) -> Message:
            state = self._authenticator.state
            if state.enabled:
                self._authenticator.caller(call, view)
            return pb.AuthStatusResponse(enabled=state.enabled, authRevision=state.revision)

        self._read(call, answer)

    def user_list(self, call: Call, data: bytes) -> None:
        """List the users."""
        if parsed(pb.AuthUserListRequest, call, data) is None:
            return

        def answer(view: View) -> Message:
            self._authenticator.check_root(call, view)
            return pb.AuthUserListResponse(
                users=_sorted(self._authenticator.full_state(view).users)
            )

        self._read(call, answer)

    def role_list(self, call: Call, data: bytes) -> None:
        """List the roles."""
        if parsed(pb.AuthRoleListRequest, call, data) is None:
            return

        def answer(view: View) -> Message:
            self._authenticator.check_root(call, view)
            return pb.AuthRoleListResponse(
                roles=_sorted(self._authenticator.full_state(view).roles)
            )

        self._read(call, answer)

    def user_get(self, call: Call, data: bytes) -> None:
        """Respond with a user's roles. The caller must be that user or have the root role."""
        request = parsed(pb.AuthUserGetRequest, call, data)
        if request is None:
            return

        def answer(view: View) -> Message:
            state = self._authenticator.full_state(view)
            if state.enabled and self._authenticator.caller(call, view)[0] != request.name:
                self._authenticator.check_root(call, view)
            if request.name not in state.users:
                raise EtcdError(USER_NOT_FOUND)
            return pb.AuthUserGetResponse(roles=state.users[request.name].roles)

        self._read(call, answer)

    def role_get(self, call: Call, data: bytes) -> None:
        """Respond with a role's permissions. The caller must have that role or the root role."""
        request = parsed(pb.AuthRoleGetRequest, call, data)
        if request is None:
            return

        def answer(view: View) -> Message:
            state = self._authenticator.full_state(view)
            if state.enabled:
                user = state.users.get(self._authenticator.caller(call, view)[0])
                if user is None or request.role not in user.roles:
                    self._authenticator.check_root(call, view)
            role = state.roles.get(request.role)
            if role is None:
                raise EtcdError(ROLE_NOT_FOUND)
            everything = Permission(permType=Permission.READWRITE, range_end=b"\0")
            permissions = [everything] if request.role == ROOT else role.keyPermission
            return pb.AuthRoleGetResponse(perm=permissions)

        self._read(call, answer)


class _Authentication:
    """One Authenticate call in progress: verifies the password, then issues a token.

    It is also the `Answer` for the proposal that registers a simple token.
    """

    def __init__(
        self, backend: Backend, passwords: Hasher, call: Call, request: pb.AuthenticateRequest
    ) -> None:
        self._backend = backend
        self._passwords = passwords
        self._call = call
        self._name, self._password = request.name, request.password
        self._letters = ""
        self.peer = call.peer

    @property
    def closed(self) -> bool:
        """Whether the call has ended, so that the token is no longer wanted."""
        return self._call.closed

    def begin(self) -> None:
        """Start verifying the password against a linearizable read view."""
        self._backend.read(self._call, self._serve, serializable=False)

    def _serve(self, view: View, call: Call) -> None:
        guard = self._backend.guard
        if not guard.on:
            raise EtcdError(AUTH_NOT_ENABLED)
        user = guard.state.users.get(self._name)
        if user is None:
            raise EtcdError(AUTH_FAILED)
        if user.options.no_password:
            raise EtcdError(NO_PASSWORD_USER)
        issue_token = partial(self._issue_token, user.password, guard.state.revision, view.revision)
        compare = self._passwords.check
        self._backend.soon(guarded(call, compare, self._password, user.password, issue_token, self))

    def _issue_token(self, hashed: bytes, auth_revision: int, revision: int, matches: bool) -> None:
        tokens = self._backend.guard.tokens
        if not matches:
            self._call.fail(AUTH_FAILED)
        elif isinstance(tokens, SimpleTokens):
            self._letters = new_letters()
            stamp = tokens.ages.next_stamp(self._backend.guard.now)
            request = encode_token(
                self._name, digest(self._letters), auth_revision, stamp, KEEP_ALL
            )
            self._backend.propose(Op.AUTH, request, self)
        else:
            try:
                token = cast(Any, tokens).sign(self._name, auth_revision, hashed)
            except ValueError as error:
                self._call.finish(Code.UNKNOWN, str(error))
            else:
                self._reply(revision, token)

    def answered(self, revision: int, body: bytes) -> None:
        """Respond with the new token, now that the Raft log entry that registers it is applied.

        `body` is the index of that entry, and becomes part of the token. A member that receives the
        token can then tell whether it must catch up before it looks the token up.
        """
        self._reply(revision, f"{self._letters}.{body.decode()}")

    def fail(self, status: Status) -> None:
        """Fail the call, or verify the password again if users changed after it was verified."""
        if status == PASSWORD_CHECKED_EARLY:
            self.begin()
        else:
            self._call.fail(status)

    def _reply(self, revision: int, token: str) -> None:
        if isinstance(self._call.context, str):  # from actors/gateway/migration/services.py
            token += self._call.context
        body = pb.AuthenticateResponse(token=token).SerializeToString()
        self._call.reply(self._backend.header(revision) + body)


def _sorted(names: Any) -> list[str]:
    return sorted(names, key=str.encode)


def _has_wrong_padding(base64: str) -> bool:
    digits = base64.replace("\r", "").replace("\n", "")
    return len(digits) % 4 != 0 or digits.endswith("===")


def _base64(data: bytes) -> str:
    from base64 import b64encode

    return b64encode(data).decode()
