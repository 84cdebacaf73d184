"""The Auth service: what it answers itself, and what it puts into the log."""

from __future__ import annotations

import base64
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.api.backend import Backend, Caller
from trouped.api.auth.authenticator import Identity
from trouped.api.auth.tokens import KEEP_ALL, digest
from trouped.api.v3.auth import FIRST_RELEASE, OLD_MEMBERS, AuthService
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.auth_pb2 import User, UserAddOptions
from trouped.kv.auth.management import AuthOp, encode_token
from trouped.kv.auth.state import USER_ROW
from trouped.kv.batch import Op
from trouped.kv.errors import (
    AUTH_FAILED,
    AUTH_NOT_ENABLED,
    INVALID_AUTH_TOKEN,
    NO_PASSWORD_USER,
    PASSWORD_CHECKED_EARLY,
    Code,
)


class Passwords:
    """Hashes by writing backwards, at once."""

    def hash(self, password: str, done: Any, asker: Any) -> None:
        done(password[::-1].encode())

    def check(self, password: str, hashed: bytes, done: Any, asker: Any) -> None:
        done(password[::-1].encode() == hashed)


class Asked:
    """A service whose database is `view`."""

    def __init__(self, *, auth: int | None = None, able: bool = True, **rows: bytes) -> None:
        view = SimpleNamespace(
            revision=7,
            auth=auth,
            applied_index=9,
            auth_rows=lambda prefix: dict(rows),
            release=lambda: able,
        )
        self.backend = Backend(view=view)
        self.backend.guard.look(view)
        self.service = AuthService(self.backend, Passwords())
        self.caller = Caller()

    def ask(self, method: str, request: Any = None) -> Any:
        """Call a method; return what it answered, if it did."""
        path = b"/etcdserverpb.Auth/" + method.encode()
        handler: Any = self.service.methods()[path].message
        handler(self.caller, b"" if request is None else request.SerializeToString())
        self.backend.serve()
        return self.caller.outcomes[-1] if self.caller.outcomes else None


def test_nobody_gets_a_token_while_it_is_off() -> None:
    assert Asked().ask("Authenticate") == (AUTH_NOT_ENABLED.code, AUTH_NOT_ENABLED.text)


def test_the_status_is_off_at_the_first_revision() -> None:
    response = pb.AuthStatusResponse.FromString(Asked().ask("AuthStatus"))

    assert (response.enabled, response.authRevision, response.header.revision) == (False, 1, 7)


def test_to_disable_what_never_was_on_changes_nothing() -> None:
    asked = Asked(able=False)

    assert pb.AuthDisableResponse.FromString(asked.ask("AuthDisable")).header.revision == 7
    assert asked.backend.proposed == []


@pytest.mark.parametrize("method", ["Authenticate", "AuthStatus", "AuthDisable", "UserList"])
def test_every_answer_needs_a_quorum(method: str) -> None:
    asked = Asked()
    asked.ask(method)

    assert [serializable for _, _, serializable in asked.backend.reads] == [False]


def test_a_change_waits_for_a_new_cluster_to_record_its_release() -> None:
    asked = Asked(able=False)
    assert asked.ask("RoleAdd", pb.AuthRoleAddRequest(name="r")) is None
    assert asked.backend.proposed == []

    asked.backend.reads.clear()
    asked.backend.view.release = lambda: 2
    asked.backend.later_calls.pop()()
    asked.backend.serve()

    assert [op for op, _, _ in asked.backend.proposed] == [Op.AUTH]


def test_a_change_is_refused_if_a_member_stays_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trouped.api.v3.auth.AGREEMENT_SECONDS", 0.0)

    answer = Asked(able=False).ask("RoleAdd", pb.AuthRoleAddRequest(name="r"))

    assert answer == (Code.FAILED_PRECONDITION, OLD_MEMBERS)


def test_a_change_is_refused_at_once_beside_a_member_without_users() -> None:
    asked = Asked()
    asked.backend.member_status.lowest_release = FIRST_RELEASE

    answer = asked.ask("RoleAdd", pb.AuthRoleAddRequest(name="r"))

    assert answer == (Code.FAILED_PRECONDITION, OLD_MEMBERS)


def test_the_log_has_no_password() -> None:
    asked = Asked()

    asked.ask("UserAdd", pb.AuthUserAddRequest(name="u", password="secret"))

    ((op, data, _),) = asked.backend.proposed
    assert (op, data[0]) == (Op.AUTH, AuthOp.USER_ADD)
    request = pb.AuthUserAddRequest.FromString(data[1:])
    assert (request.password, base64.b64decode(request.hashedPassword)) == ("", b"terces")


def test_the_log_has_no_password_of_a_user_who_is_to_have_none_either() -> None:
    asked = Asked()
    options = UserAddOptions(no_password=True)

    asked.ask("UserAdd", pb.AuthUserAddRequest(name="u", password="secret", options=options))

    ((_, data, _),) = asked.backend.proposed
    assert pb.AuthUserAddRequest.FromString(data[1:]) == pb.AuthUserAddRequest(
        name="u", options=options
    )


def test_a_password_too_long_for_bcrypt_is_refused_whoever_brings_it() -> None:
    answer = Asked(auth=3).ask("UserAdd", pb.AuthUserAddRequest(name="u", password="x" * 73))

    assert answer == (Code.UNKNOWN, "bcrypt: password length exceeds 72 bytes")


def test_the_status_is_told_to_nobody_but_not_to_who_has_a_wrong_token() -> None:
    nobody, stranger = Asked(auth=3), Asked(auth=3)
    stranger.caller.identity = Identity("none")

    assert pb.AuthStatusResponse.FromString(nobody.ask("AuthStatus")).enabled
    assert stranger.ask("AuthStatus") == (INVALID_AUTH_TOKEN.code, INVALID_AUTH_TOKEN.text)


USERS = {
    f"{USER_ROW}anna": User(name=b"anna", password=b"terces").SerializeToString(),
    f"{USER_ROW}cert": User(name=b"cert", options={"no_password": True}).SerializeToString(),
}


@pytest.mark.parametrize(
    ("name", "password", "status"),
    [
        ("nobody", "secret", AUTH_FAILED),
        ("anna", "wrong", AUTH_FAILED),
        ("cert", "secret", NO_PASSWORD_USER),
    ],
)
def test_who_gets_no_token(name: str, password: str, status: Any) -> None:
    asked = Asked(auth=9, **USERS)

    answer = asked.ask("Authenticate", pb.AuthenticateRequest(name=name, password=password))

    assert answer == (status.code, status.text)
    assert asked.backend.proposed == []


def test_a_token_is_known_to_the_log_by_its_digest_alone() -> None:
    asked = Asked(auth=9, **USERS)
    asked.backend.guard.tokens.ages.wall_clock = lambda: 1000.5  # type: ignore[attr-defined]

    assert asked.ask("Authenticate", pb.AuthenticateRequest(name="anna", password="secret")) is None
    ((_, data, answer),) = asked.backend.proposed
    answer.answered(7, b"12")

    token = pb.AuthenticateResponse.FromString(asked.caller.outcomes[0]).token
    letters, _, index = token.partition(".")
    assert index == "12"
    assert len(letters) == 16
    assert data == encode_token("anna", digest(letters), 4, 1000, KEEP_ALL)
    assert letters.encode() not in data


def test_a_password_checked_too_early_is_checked_again() -> None:
    asked = Asked(auth=9, **USERS)
    asked.ask("Authenticate", pb.AuthenticateRequest(name="anna", password="secret"))
    asked.backend.reads.clear()

    asked.backend.proposed[0][2].fail(PASSWORD_CHECKED_EARLY)
    asked.backend.serve()

    assert len(asked.backend.proposed) == 2
    assert asked.caller.outcomes == []
