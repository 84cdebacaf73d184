"""The Auth service: which requests it answers directly, and what it proposes."""

import base64
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.api.backend import Backend, Caller
from trouped.api.auth.authenticator import Identity
from trouped.api.auth.tokens import KEEP_ALL, digest
from trouped.api.v3.auth import AuthService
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
    EtcdError,
)
from trouped.net.grpc.rpcs import RPCS


class Passwords:
    """A synchronous fake hasher whose hash is the reversed password."""

    def hash(self, password: str, done: Any, asker: Any) -> None:
        done(password[::-1].encode())

    def check(self, password: str, hashed: bytes, done: Any, asker: Any) -> None:
        done(password[::-1].encode() == hashed)


class Harness:
    """An AuthService with a fake backend and one caller."""

    def __init__(self, *, auth: int | None = None, **rows: bytes) -> None:
        view = SimpleNamespace(
            revision=7,
            auth=auth,
            applied_index=9,
            auth_rows=lambda prefix: dict(rows),
        )
        self.backend = Backend(view=view)
        self.backend.guard.refresh(view)
        self.service = AuthService(self.backend, Passwords(), must_stay_on=False)
        self.caller = Caller()

    def ask(self, method: str, request: Any = None) -> Any:
        """Call a method, and return its response or None if there is none yet."""
        handler = getattr(self.service, RPCS[f"Auth/{method}"].handler_name)
        handler(self.caller, b"" if request is None else request.SerializeToString())
        self.backend.serve()
        return self.caller.outcomes[-1] if self.caller.outcomes else None


def test_authenticate_fails_while_auth_is_disabled() -> None:
    assert Harness().ask("Authenticate") == (AUTH_NOT_ENABLED.code, AUTH_NOT_ENABLED.text)


def test_the_status_is_off_at_the_first_revision() -> None:
    response = pb.AuthStatusResponse.FromString(Harness().ask("AuthStatus"))

    assert (response.enabled, response.authRevision, response.header.revision) == (False, 1, 7)


def test_disabling_auth_that_was_never_enabled_proposes_nothing() -> None:
    harness = Harness()

    assert pb.AuthDisableResponse.FromString(harness.ask("AuthDisable")).header.revision == 7
    assert harness.backend.proposed == []


@pytest.mark.parametrize("method", ["Authenticate", "AuthStatus", "AuthDisable", "UserList"])
def test_reads_are_linearizable(method: str) -> None:
    harness = Harness()
    harness.ask(method)

    assert [serializable for _, _, serializable in harness.backend.reads] == [False]


@pytest.mark.parametrize("method", ["RoleAdd", "UserAdd", "AuthDisable"])
def test_an_error_after_the_permission_check_fails_only_its_call(method: str) -> None:
    def refuse(*_: object) -> None:
        raise EtcdError(AUTH_FAILED)

    harness, deferred = Harness(auth=2), []
    harness.backend.soon, harness.backend.propose_if = deferred.append, refuse
    harness.ask(method)

    (step,) = deferred
    step()

    assert harness.caller.outcomes == [(AUTH_FAILED.code, AUTH_FAILED.text)]


def test_only_a_passwords_hash_is_proposed() -> None:
    harness = Harness()

    harness.ask("UserAdd", pb.AuthUserAddRequest(name="u", password="secret"))

    ((op, data, _),) = harness.backend.proposed
    assert (op, data[0]) == (Op.AUTH, AuthOp.USER_ADD)
    request = pb.AuthUserAddRequest.FromString(data[1:])
    assert (request.password, base64.b64decode(request.hashedPassword)) == ("", b"terces")


@pytest.mark.parametrize(
    ("given", "proposed"),
    [
        *((valid, valid) for valid in ("", "YWJj", "YWI=", "YQ=\r\n=\n")),
        *((excess, "?") for excess in ("YWJj=", "YWJj==\r\n", "YWJj====", "YWJj==\n==")),
    ],
)
def test_a_hash_that_only_some_pythons_decode_is_not_proposed(given: str, proposed: str) -> None:
    harness = Harness()

    harness.ask("UserChangePassword", pb.AuthUserChangePasswordRequest(hashedPassword=given))

    ((_, data, _),) = harness.backend.proposed
    assert pb.AuthUserChangePasswordRequest.FromString(data[1:]).hashedPassword == proposed


def test_a_no_password_user_is_proposed_without_its_password() -> None:
    harness = Harness()
    options = UserAddOptions(no_password=True)

    harness.ask("UserAdd", pb.AuthUserAddRequest(name="u", password="secret", options=options))

    ((_, data, _),) = harness.backend.proposed
    assert pb.AuthUserAddRequest.FromString(data[1:]) == pb.AuthUserAddRequest(
        name="u", options=options
    )


def test_a_password_too_long_for_bcrypt_is_rejected_before_the_permission_check() -> None:
    answer = Harness(auth=3).ask("UserAdd", pb.AuthUserAddRequest(name="u", password="x" * 73))

    assert answer == (Code.UNKNOWN, "bcrypt: password length exceeds 72 bytes")


def test_auth_status_needs_no_token_but_rejects_an_invalid_one() -> None:
    anonymous, bad_token = Harness(auth=3), Harness(auth=3)
    bad_token.caller.identity = Identity("none")

    assert pb.AuthStatusResponse.FromString(anonymous.ask("AuthStatus")).enabled
    assert bad_token.ask("AuthStatus") == (INVALID_AUTH_TOKEN.code, INVALID_AUTH_TOKEN.text)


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
def test_bad_credentials_get_no_token(name: str, password: str, status: Any) -> None:
    harness = Harness(auth=9, **USERS)

    answer = harness.ask("Authenticate", pb.AuthenticateRequest(name=name, password=password))

    assert answer == (status.code, status.text)
    assert harness.backend.proposed == []


def test_only_a_tokens_digest_is_proposed() -> None:
    harness = Harness(auth=9, **USERS)
    harness.backend.guard.tokens.ages.wall_clock = lambda: 1000.5  # type: ignore[attr-defined]

    assert (
        harness.ask("Authenticate", pb.AuthenticateRequest(name="anna", password="secret")) is None
    )
    ((_, data, answer),) = harness.backend.proposed
    answer.answered(7, b"12")

    token = pb.AuthenticateResponse.FromString(harness.caller.outcomes[0]).token
    letters, _, index = token.partition(".")
    assert index == "12"
    assert len(letters) == 16
    assert data == encode_token("anna", digest(letters), 4, 1000, KEEP_ALL)
    assert letters.encode() not in data


def test_a_password_is_checked_again_if_users_changed() -> None:
    harness = Harness(auth=9, **USERS)
    harness.ask("Authenticate", pb.AuthenticateRequest(name="anna", password="secret"))
    harness.backend.reads.clear()

    harness.backend.proposed[0][2].fail(PASSWORD_CHECKED_EARLY)
    harness.backend.serve()

    assert len(harness.backend.proposed) == 2
    assert harness.caller.outcomes == []
