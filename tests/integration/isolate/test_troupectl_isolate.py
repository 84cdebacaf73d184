"""`troupectl isolate`: scripts, the prompt, replaying a tap, and invalid input."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.isolate.isolated import OPEN, PUT, SESSION, entries
from trouped.actors.runtime.tap import Taps
from trouped.supervisor.startup.data_directory import lock_data_dir

pytestmark = pytest.mark.e2e
TROUPECTL = Path(sys.executable).parent / "troupectl"
APPLY = {
    "Apply": {
        "committed": 2,
        "first_index": 1,
        "terms": [1, 1],
        "types": [0, 0],
        "datas": [OPEN, PUT],
    }
}


def isolate(*arguments: str, stdin: str = "") -> tuple[int, list[dict[str, Any]], str]:
    """Run the command; return its exit code, the JSON objects it printed, and its error output."""
    ended = subprocess.run(
        [str(TROUPECTL), "isolate", *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return ended.returncode, [json.loads(line) for line in ended.stdout.splitlines()], ended.stderr


def lines(*objects: object) -> str:
    return "".join(f"{json.dumps(one)}\n" for one in objects)


def having(found: list[dict[str, Any]], key: str) -> list[Any]:
    return [one[key] for one in found if key in one]


def test_script_sends_messages_and_checks_responses(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text(
        "# a put, a kill in between, and what the next incarnation knows\n\n"
        + lines(
            {"have": {"gateway-0": SESSION}},
            APPLY,
            {"expect": {"Applied": {"index": 2}}, "to": "gateway-0"},
            {"kill": True},
            {"start": True},
            {"state": True},
        )
    )

    code, found, complaints = isolate("applier", f"--script={script}")

    assert code == 0, complaints
    (met,) = having(found, "met")
    assert met["Applied"]["batches"] == [[SESSION, 0, [1]], [SESSION, 1, [2]]]
    assert having(found, "exited") == ["signal 9"]
    assert having(found, "incarnation") == [1, 1, 2]
    assert having(found, "state")[0]["revision"] == 2


def test_an_expectation_that_is_not_met_is_exit_code_1_and_names_its_line(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text(lines(APPLY, {"expect": {"Applied": {"index": 7}}, "seconds": 0.2}))

    code, _, complaints = isolate("applier", f"--script={script}")

    assert code == 1
    assert f"{script}:2: Applied(index=7)" in complaints


@pytest.mark.parametrize("option", ["--script", "--replay"])
def test_an_endless_line_is_refused(option: str) -> None:
    code, _, complaints = isolate("compactor", f"{option}=/dev/zero")

    assert (code, "has a line of over 32 MiB" in complaints) == (2, True), complaints


def test_invalid_line_at_the_prompt_is_reported_and_the_actor_survives() -> None:
    stdin = "no json\n" + lines(
        {"Prune": {"row": 1}},
        {"metrics": {"raft-node": {"TERMS": 1}}},
        {"metrics": {"raft-node": {"TERM": 1}}},
        {"fault": "freeze-it"},
        {"state": True},
        {"fault": "crash"},
        {"expect": "exit"},
    )

    code, found, complaints = isolate("applier", stdin=stdin)

    assert code == 0
    for complaint in ("not JSON", "Prune has no 'row'", "no metric 'TERMS'", "freeze-it"):
        assert complaint in complaints
    assert having(found, "state")[0]["applied_index"] == 0
    assert having(found, "exited") == ["exit code 70"]
    assert "InjectedFaultError: told to crash" in having(found, "trace")[0]


@pytest.mark.long
def test_tap_output_can_be_replayed_into_another_actor(tmp_path: Path) -> None:
    class Hook:
        on_sent: Any = None

    taps = Taps(Hook(), slots=dict)
    number = taps.start({"values": True})["tap"]
    taps.received("raft-node", entries(1, OPEN, PUT), 2, 5, 6, 100, 7)
    taps.sent("gateway-0", entries(1, OPEN), 1, 5, 6, 100)
    taps.received("raft-node", entries(3, PUT), 2, 5, 6, 1 << 20, 7)  # too big to be shown whole
    tapped = tmp_path / "tapped"
    tapped.write_text(lines(*taps.read({"tap": number})["messages"]))
    script = tmp_path / "script"
    script.write_text(lines({"state": True}))

    code, found, complaints = isolate("applier", f"--replay={tapped}", f"--script={script}")

    assert code == 1
    assert "1 messages are in the file without their contents" in complaints
    assert {"replayed": 1, "passed_over": 1} in found
    assert having(found, "state")[0]["revision"] == 2


@pytest.mark.parametrize(
    ("arguments", "code", "complaint"),
    [
        (["aplier"], 1, "no actor 'aplier'"),
        (["applier", "--data-dir=/nowhere/at/all"], 1, "no data directory"),
        (["applier", "--", "--heartbeat-interval=x"], 1, "invalid"),
        (["applier", "--script=/nowhere/at/all"], 1, "No such file"),
    ],
)
def test_invalid_arguments_give_a_one_line_error(
    arguments: list[str], code: int, complaint: str
) -> None:
    found, _, complaints = isolate(*arguments)

    assert found == code
    assert complaint in complaints
    assert "Traceback" not in complaints


def test_a_data_directory_in_use_is_refused(tmp_path: Path) -> None:
    held = lock_data_dir(tmp_path)

    code, _, complaints = isolate("applier", f"--data-dir={tmp_path}")

    os.close(held)
    assert code == 1
    assert "in use by another process" in complaints
    assert sorted(os.listdir(tmp_path / "member")) == ["lock"]


def test_a_script_waits_for_an_hour_in_virtual_time(tmp_path: Path) -> None:
    grant = {"request": {"lease_grant": {"ID": 7, "TTL": 3600}}}
    expiry = {"expect_request": {"lease_expire": {"ID": 7}}, "seconds": 2}
    (tmp_path / "script").write_text(lines({"lead": True}, grant, {"wait": 3599}, expiry))

    code, found, complaints = isolate("lessor", "--virtual-time", f"--script={tmp_path / 'script'}")

    assert code == 0, complaints
    assert having(found, "met") == [{"lease_expire": {"term": 2, "ID": 7, "granted_index": 1}}]
    assert not any("lease_expire" in str(other) for other in having(found, "Propose"))


def test_a_tap_whose_entries_cannot_be_applied_fails(tmp_path: Path) -> None:
    later = {"Apply": APPLY["Apply"] | {"first_index": 50}}
    (tmp_path / "tap").write_text(lines({"direction": "in", "peer": "raft-node", "message": later}))

    code, _, complaints = isolate("applier", "--virtual-time", f"--replay={tmp_path / 'tap'}")

    assert code == 1
    assert "the entries up to 51 were not applied" in complaints
