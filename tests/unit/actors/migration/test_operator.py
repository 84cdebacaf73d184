"""What the start of a member and `troupectl follow` tell the operator."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from tests.support.migration.model.network import VirtualLoop
from trouped.base.start_error import StartError
from trouped.cli.tools import follow
from trouped.cli.troupectl import run
from trouped.supervisor.config.load import parse
from trouped.supervisor.startup.migration import check_migration


@pytest.mark.parametrize("joins", ["--manage-members", "--initial-cluster-state=existing"])
@pytest.mark.parametrize(
    "credentials",
    [
        ["--follow-user=root", "--follow-password-file=gone"],
        ["--follow-cacert=gone"],
        ["--follow-cert=gone", "--follow-key=gone"],
    ],
)
def test_missing_credentials_stop_only_a_new_cluster(tmp_path, credentials, joins):
    flags = [f"--data-dir={tmp_path}", "--follow=127.0.0.1:1", *credentials]
    with pytest.raises(StartError, match="--follow-"):
        check_migration(parse(flags, {}))
    check_migration(parse([*flags, joins], {}))


@pytest.mark.parametrize("is_fenced", [False, True, None])
def test_promotion_is_rolled_back_only_if_the_fence_was_seen_to_be_gone(
    monkeypatch, capsys, is_fenced
):
    report = {"phase": "following", "failure": "why", "forced": False, "source_fenced": is_fenced}
    monkeypatch.setattr(follow, "with_client", lambda *_: report)
    assert run(["follow", "promote"]) == 1
    said = capsys.readouterr().err
    assert ("rolled back" in said) == (is_fenced is False)
    assert (follow.MAY_BE_FENCED in said) == (is_fenced is not False)


UNREACHABLE = "the source is unreachable: EOF"


@pytest.mark.parametrize(
    ("problem", "seconds", "answers", "error", "waited"),
    [
        (UNREACHABLE, 3, True, "", 3),
        (UNREACHABLE, 3, False, "", 3),
        (UNREACHABLE, 99, False, UNREACHABLE, 10),
        (UNREACHABLE, 99, True, f"the source answers, but the leader reports: {UNREACHABLE}", 10),
        (follow.ENDED + "why", 99, True, follow.ENDED + "why", 0),
    ],
)
def test_status_reports_only_a_problem_that_lasts(
    monkeypatch, capsys, problem, seconds, answers, error, waited
):
    loop, compared = VirtualLoop(), {"number": 0, "revision": 0, "problem": "", "hash": 7}

    async def call(client, method, number=0):
        if number:  # the first comparison meets a dead connection
            compared.update(number=number, revision=number - 1, problem="EOF" * (number == 1))
        is_over = loop.now >= seconds
        return {
            "phase": "following",
            "problem": "" if is_over else problem,
            "source_revision": 5 if is_over or answers else None,
            "comparisons_wanted": compared["number"],
            "comparison": dict(compared),
        }

    monkeypatch.setattr(follow, "_call", call)
    monkeypatch.setattr(follow, "time", SimpleNamespace(monotonic=loop.time))
    monkeypatch.setattr(follow, "with_client", lambda _, work: loop.run_until_complete(work(None)))
    with closing(loop):
        code = run(["follow", "status", "-w", "json"])

    assert (code, capsys.readouterr().err) == ((1, f"Error: {error}\n") if error else (0, ""))
    assert round(loop.now) == waited


def test_status_stops_waiting_for_its_comparison_at_a_promotion(monkeypatch):
    loop, phases = VirtualLoop(), iter(["following"] * 3)

    async def call(client, method, number=0):
        return {
            "phase": next(phases, "promoted"),
            "problem": "",
            "source_revision": 5,
            "comparisons_wanted": 0,
            "comparison": {"number": 0, "revision": 0, "problem": "", "hash": 7},
        }

    monkeypatch.setattr(follow, "_call", call)
    monkeypatch.setattr(follow, "time", SimpleNamespace(monotonic=loop.time))
    monkeypatch.setattr(follow, "with_client", lambda _, work: loop.run_until_complete(work(None)))
    with closing(loop):
        assert run(["follow", "status", "-w", "json"]) == 0
    assert loop.now < 5
