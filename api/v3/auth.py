"""etcdserverpb.Auth: users, roles, permissions, and tokens for passwords.

Rules:
1. Changes go through the log, with a password as bcrypt made it. Who may not make them is told so
   before a password is hashed, and asked again when the change is applied.
2. What only reads is linearizable, as etcd's, whose every method goes through the log.
3. A password is compared as of one state of the users; if that has changed when the token is made
   known to the members, it is compared again.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol, TypeVar, cast

from google.protobuf.message import Message

from trouped.api.auth.tokens import KEEP_ALL, SimpleTokens, digest, new_letters
from trouped.api.backend import Backend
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
from trouped.net.grpc.connection import Call, Method

M = TypeVar("M", bound=Message)
PREFIX: Final = b"/etcdserverpb.Auth/"
AN_OLD_ONE: Final = 1
"""Of `lowest_release`: a member of the first release is there now, whatever was agreed before."""
OLD_MEMBERS: Final = (
    "trouped: not all members are known to check permissions: upgrade them, and let all run at once"
)
AGREEMENT_SECONDS: Final = 3.0
"""How long a change waits for a new cluster to record that all members check permissions."""
AGREEMENT_POLL_SECONDS: Final = 0.02
CHANGES: Final = {
    b"AuthEnable": (AuthOp.ENABLE, pb.AuthEnableRequest),
    b"UserDelete": (AuthOp.USER_DELETE, pb.AuthUserDeleteRequest),
    b"UserGrantRole": (AuthOp.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest),
    b"UserRevokeRole": (AuthOp.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest),
    b"RoleAdd": (AuthOp.ROLE_ADD, pb.AuthRoleAddRequest),
    b"RoleDelete": (AuthOp.ROLE_DELETE, pb.AuthRoleDeleteRequest),
    b"RoleGrantPermission": (AuthOp.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest),
    b"RoleRevokePermission": (AuthOp.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest),
}
"""Methods whose requests go into the log as they are."""
PASSWORD_BYTES_MAX: Final = 72
TOO_LONG: Final = f"bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes"


class Asker(Protocol):
    """Who waits for a password: a call, or what stands for one."""

    @property
    def closed(self) -> bool:
        """Whether nobody waits any more."""

    def fail(self, status: Status) -> None:
        """Take a refusal."""


class Hasher(Protocol):
    """Hashes passwords without holding anybody up. Who asks is told either `done` or why not."""

    def hash(self, password: str, done: Callable[[bytes], None], asker: Asker) -> None:
        """Tell `done` the hash."""

    def check(
        self, password: str, hashed: bytes, done: Callable[[bool], None], asker: Asker
    ) -> None:
        """Tell `done` whether this is the password."""


class AuthService:
    """The methods of etcdserverpb.Auth."""

    def __init__(self, backend: Backend, passwords: Hasher) -> None:
        self._backend = backend
        self._guard = backend.guard
        self._passwords = passwords

    def methods(self) -> dict[bytes, Method]:
        """Return what to route here."""
        changes = {
            PREFIX + name: Method.unary(partial(self._change, kind, request))
            for name, (kind, request) in CHANGES.items()
        }
        return changes | {
            PREFIX + b"Authenticate": Method.unary(self.authenticate),
            PREFIX + b"AuthDisable": Method.unary(self.disable),
            PREFIX + b"AuthStatus": Method.unary(self.status),
            PREFIX + b"UserAdd": Method.unary(self.add_user),
            PREFIX + b"UserChangePassword": Method.unary(self.change_password),
            PREFIX + b"UserGet": Method.unary(self.user),
            PREFIX + b"UserList": Method.unary(self.users),
            PREFIX + b"RoleGet": Method.unary(self.role),
            PREFIX + b"RoleList": Method.unary(self.roles),
        }

    # --- changes ----------------------------------------------------------------------------------

    def _change(self, kind: AuthOp, request_type: type[Message], call: Call, data: bytes) -> None:
        if parsed(request_type, call, data) is not None:
            self._admitted(call, partial(self._propose, kind, data, call))

    def _propose(self, kind: AuthOp, data: bytes, call: Call) -> None:
        self._backend.propose(Op.AUTH, bytes((kind,)) + data, call)

    def _admitted(self, call: Call, go_on: Callable[[], None]) -> None:
        """Go on if the caller may change users, and every member could carry it out."""
        backend, deadline = self._backend, time.monotonic() + AGREEMENT_SECONDS

        def check() -> None:
            an_old_one = backend.status().lowest_release == AN_OLD_ONE  # not during a read
            backend.read(call, partial(serve, an_old_one), serializable=True)

        def serve(an_old_one: bool, view: Any, call: Call) -> None:
            self._guard.check_root(call, view)
            if view.release() and not an_old_one:
                backend.soon(guarded(call, go_on))
            elif an_old_one or time.monotonic() >= deadline:
                call.finish(Code.FAILED_PRECONDITION, OLD_MEMBERS)
            else:
                backend.later(AGREEMENT_POLL_SECONDS, guarded(call, check))

        check()

    def disable(self, call: Call, data: bytes) -> None:
        """Ask nobody who he is from now on; to turn off what never was on changes nothing."""
        if parsed(pb.AuthDisableRequest, call, data) is None:
            return

        def serve(view: Any, call: Call) -> None:
            if view.auth is None:
                call.reply(self._backend.header(view.revision))
            else:
                self._backend.soon(guarded(call, self._propose, AuthOp.DISABLE, data, call))

        self._backend.read(call, serve, serializable=False)

    def add_user(self, call: Call, data: bytes) -> None:
        """Add a user, with a password unless it is to have none."""
        request = parsed(pb.AuthUserAddRequest, call, data)
        if request is None:
            return
        if request.options.no_password:
            request.password = ""
            data = request.SerializeToString()
            self._admitted(call, partial(self._propose, AuthOp.USER_ADD, data, call))
        else:
            self._hashed(call, request, AuthOp.USER_ADD)

    def change_password(self, call: Call, data: bytes) -> None:
        """Give a user another password; who brings none may bring its hash."""
        request = parsed(pb.AuthUserChangePasswordRequest, call, data)
        if request is None:
            return
        if request.password:
            self._hashed(call, request, AuthOp.USER_CHANGE_PASSWORD)
        else:
            self._admitted(call, partial(self._propose, AuthOp.USER_CHANGE_PASSWORD, data, call))

    def _hashed(self, call: Call, request: Any, kind: AuthOp) -> None:
        """Propose a request with the hash of its password instead of that.

        One that is too long is refused before it is asked who brings it, as by etcd.
        """
        if len(request.password.encode()) > PASSWORD_BYTES_MAX:
            call.finish(Code.UNKNOWN, TOO_LONG)
            return

        def done(hashed: bytes) -> None:
            request.hashedPassword = _base64(hashed)
            request.password = ""
            self._propose(kind, request.SerializeToString(), call)

        self._admitted(call, lambda: self._passwords.hash(request.password, done, call))

    # --- passwords --------------------------------------------------------------------------------

    def authenticate(self, call: Call, data: bytes) -> None:
        """Give a token for a name and a password."""
        request = parsed(pb.AuthenticateRequest, call, data)
        if request is not None:
            _Authentication(self._backend, self._passwords, call, request).begin()

    # --- reads ------------------------------------------------------------------------------------

    def _read(self, call: Call, answer: Callable[[Any], Message]) -> None:
        def serve(view: Any, call: Call) -> None:
            body = answer(view).SerializeToString()
            call.reply(self._backend.header(view.revision) + body)

        self._backend.read(call, serve, serializable=False)

    def status(self, call: Call, data: bytes) -> None:
        """Tell whether authentication is on, to everybody but who brings a token that is none."""
        if parsed(pb.AuthStatusRequest, call, data) is None:
            return

        def answer(view: Any) -> Message:
            state = self._guard.state
            if state.enabled:
                self._guard.caller(call, view)
            return pb.AuthStatusResponse(enabled=state.enabled, authRevision=state.revision)

        self._read(call, answer)

    def users(self, call: Call, data: bytes) -> None:
        """List the users."""
        if parsed(pb.AuthUserListRequest, call, data) is None:
            return

        def answer(view: Any) -> Message:
            self._guard.check_root(call, view)
            return pb.AuthUserListResponse(users=_sorted(self._guard.whole_state(view).users))

        self._read(call, answer)

    def roles(self, call: Call, data: bytes) -> None:
        """List the roles."""
        if parsed(pb.AuthRoleListRequest, call, data) is None:
            return

        def answer(view: Any) -> Message:
            self._guard.check_root(call, view)
            return pb.AuthRoleListResponse(roles=_sorted(self._guard.whole_state(view).roles))

        self._read(call, answer)

    def user(self, call: Call, data: bytes) -> None:
        """Tell a user's roles, to root and to itself."""
        request = parsed(pb.AuthUserGetRequest, call, data)
        if request is None:
            return

        def answer(view: Any) -> Message:
            state = self._guard.whole_state(view)
            if state.enabled and self._guard.caller(call, view)[0] != request.name:
                self._guard.check_root(call, view)
            if request.name not in state.users:
                raise EtcdError(USER_NOT_FOUND)
            return pb.AuthUserGetResponse(roles=state.users[request.name].roles)

        self._read(call, answer)

    def role(self, call: Call, data: bytes) -> None:
        """Tell a role's permissions, to root and to whom it was granted."""
        request = parsed(pb.AuthRoleGetRequest, call, data)
        if request is None:
            return

        def answer(view: Any) -> Message:
            state = self._guard.whole_state(view)
            if state.enabled:
                user = state.users.get(self._guard.caller(call, view)[0])
                if user is None or request.role not in user.roles:
                    self._guard.check_root(call, view)
            role = state.roles.get(request.role)
            if role is None:
                raise EtcdError(ROLE_NOT_FOUND)
            everything = Permission(permType=Permission.READWRITE, range_end=b"\0")
            permissions = [everything] if request.role == ROOT else role.keyPermission
            return pb.AuthRoleGetResponse(perm=permissions)

        self._read(call, answer)


class _Authentication:
    """A name and a password on their way to a token; waits for the log as a call does."""

    def __init__(
        self, backend: Backend, passwords: Hasher, call: Call, request: pb.AuthenticateRequest
    ) -> None:
        self._backend = backend
        self._passwords = passwords
        self._call = call
        self._name, self._password = request.name, request.password
        self._letters = ""

    @property
    def closed(self) -> bool:
        """Whether nobody waits for the token any more."""
        return self._call.closed

    def begin(self) -> None:
        """Compare the password with what a fresh view has."""
        self._backend.read(self._call, self._serve, serializable=False)

    def _serve(self, view: Any, call: Call) -> None:
        guard = self._backend.guard
        if not guard.on:
            raise EtcdError(AUTH_NOT_ENABLED)
        user = guard.state.users.get(self._name)
        if user is None:
            raise EtcdError(AUTH_FAILED)
        if user.options.no_password:
            raise EtcdError(NO_PASSWORD_USER)
        checked = partial(self._checked, guard.state.revision, view.revision)
        compare = self._passwords.check
        self._backend.soon(guarded(call, compare, self._password, user.password, checked, self))

    def _checked(self, auth_revision: int, revision: int, is_right: bool) -> None:
        tokens = self._backend.guard.tokens
        if not is_right:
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
                token = cast(Any, tokens).sign(self._name, auth_revision)
            except ValueError as error:
                self._call.finish(Code.UNKNOWN, str(error))
            else:
                self._reply(revision, token)

    def answered(self, revision: int, body: bytes) -> None:
        """Every member knows the token by the time it is asked for; `body` is the log index."""
        self._reply(revision, f"{self._letters}.{body.decode()}")

    def fail(self, status: Status) -> None:
        """Begin anew if users have changed meanwhile."""
        if status == PASSWORD_CHECKED_EARLY:
            self.begin()
        else:
            self._call.fail(status)

    def _reply(self, revision: int, token: str) -> None:
        body = pb.AuthenticateResponse(token=token).SerializeToString()
        self._call.reply(self._backend.header(revision) + body)


def _sorted(names: Any) -> list[str]:
    return sorted(names, key=str.encode)


def _base64(data: bytes) -> str:
    from base64 import b64encode

    return b64encode(data).decode()
