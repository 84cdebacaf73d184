"""The errors that clients keep getting, from a gateway's counts to the finding."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.observe.figures import Figures
from trouped.actors.gateway.client_errors import ERRORS_MAX, WINDOW_SECONDS, ClientErrors
from trouped.environment import env
from trouped.kv import errors
from trouped.kv.errors import Code, Status
from trouped.observe.vitals import client_errors


class Gateway:
    """The error counts of m2, on a virtual clock."""

    def __init__(self) -> None:
        self.now = 0
        self.errors = ClientErrors(lambda call: ("app", call.peer))

    def fail(self, method: str, status: Status, seconds: int = 3, hosts: int = 1) -> None:
        kind = SimpleNamespace(is_unary=method != "Watch")
        for _ in range(seconds):
            self.now += 1
            for host in range(hosts):
                call: Any = SimpleNamespace(path=method.encode(), method=kind, peer=f"host{host}")
                self.errors.add(call, status.code, status.text)

    def figures(self) -> Figures:
        three, report = Figures(), {"errors": self.errors.read(self.now)}
        three.vitals("m2")["requests"]["errors"] = client_errors([report])
        return three


@pytest.fixture
def gateway(monkeypatch: pytest.MonkeyPatch) -> Gateway:
    made = Gateway()
    monkeypatch.setattr(env, "monotonic", lambda: made.now)
    return made


@pytest.mark.parametrize(
    ("method", "status"), [("Authenticate", errors.AUTH_FAILED), ("Watch", errors.COMPACTED)]
)
def test_error_is_quoted_while_it_recurs(gateway: Gateway, method: str, status: Status) -> None:
    gateway.fail(method, status, seconds=2)
    assert gateway.figures().findings() == []

    gateway.fail(method, status, seconds=1)
    (finding,) = gateway.figures().report()["findings"]
    assert finding["cause"].endswith(f'user app at host0 got "{status.text}" 3 times')

    gateway.now += WINDOW_SECONDS
    assert gateway.figures().findings() == []


@pytest.mark.parametrize(
    ("status", "is_explained"),
    [
        (errors.TIMEOUT, True),
        (errors.REQUEST_TOO_MANY_REQUESTS, True),
        (errors.INVALID_AUTH_TOKEN, False),
        (errors.NO_SPACE, False),
        (errors.CORRUPT, False),
        (Status(0, Code.UNKNOWN, errors.PERMISSION_DENIED.text), False),
    ],
)
def test_lack_of_cpu_explains_only_errors_of_delay(
    gateway: Gateway, status: Status, is_explained: bool
) -> None:
    gateway.fail("Lock", status)
    three = gateway.figures()
    three.pace("m2")["actors"]["applier"]["queued"] = 0.9

    assert len(three.findings()) == (1 if is_explained else 2)


def test_stream_that_its_client_ends_has_no_error(gateway: Gateway) -> None:
    gateway.fail("Watch", Status(0, Code.CANCELED, ""))
    gateway.fail("Watch", Status(0, Code.DEADLINE_EXCEEDED, "context deadline exceeded"))

    assert gateway.errors.read(gateway.now) == []


@pytest.mark.parametrize("text", ["invalid value: secret", 'grpc: no such encoding "secret"'])
def test_parts_of_a_request_are_not_kept(gateway: Gateway, text: str) -> None:
    gateway.fail("Put", Status(0, Code.INVALID_ARGUMENT, text))

    assert "secret" not in str(gateway.errors.read(gateway.now))


def test_errors_that_doctor_and_the_page_provoke_are_no_finding(gateway: Gateway) -> None:
    call: Any = SimpleNamespace(request=SimpleNamespace(path="/v3/page/watch"))
    gateway.errors.add(call, errors.COMPACTED.code, errors.COMPACTED.text)
    assert gateway.errors.read(gateway.now) == []

    gateway.fail("Range", errors.NOT_SUPPORTED_FOR_LEARNER)
    assert gateway.figures().findings() == []


def test_counts_are_bounded(gateway: Gateway) -> None:
    gateway.fail("Put", errors.EMPTY_KEY, seconds=2 * WINDOW_SECONDS, hosts=2 * ERRORS_MAX)

    assert len(gateway.errors.read(0)) == WINDOW_SECONDS * ERRORS_MAX
