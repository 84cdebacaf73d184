"""Scenario files: the spellings that are accepted, and the line and cause of each refusal."""

from pathlib import Path

import pytest

from trouped.faults.verbs import VERBS
from trouped.scenario.file import read_scenario
from trouped.scenario.plan import Scenario, ScenarioError, Step
from trouped.scenario.steps import OPTIONS

EXAMPLES = sorted((Path(__file__).parents[3] / "examples" / "scenarios").glob("*.yaml"))
PLAIN = """\
name: Café
load:
  duration: 90s
faults:
  - at: 1.5s
    fault: delay-calls
    member: follower
    method: Put
    ms: 200
    ratio: 0.25
    for: 60s
"""


@pytest.fixture
def read(tmp_path: Path):
    def read(content: str | bytes, *, owns_cluster: bool = True) -> Scenario:
        path = tmp_path / "scenario.yaml"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return read_scenario(path, owns_cluster=owns_cluster)

    return read


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.stem)
def test_examples_are_valid(path: Path) -> None:
    assert read_scenario(path, owns_cluster=True).steps


def test_example_of_the_manual_is_valid(read) -> None:
    manual = (Path(__file__).parents[3] / "docs" / "observe" / "scenarios.md").read_text()

    assert read(manual.partition("```yaml")[2].partition("```")[0]).steps


def test_optional_actor_is_a_target_if_the_cluster_may_have_it(read) -> None:
    faults = "faults: [{at: 1s, fault: kill, target: archiver, member: leader}]\n"
    cluster = "cluster: {flags: ['--backup-url=file:///backup']}\n"

    assert read(cluster + faults).steps[0].target == "archiver"
    assert read(faults, owns_cluster=False).steps[0].target == "archiver"


def test_every_fault_of_troupectl_is_offered_or_left_out_on_purpose() -> None:
    assert set(VERBS) - set(OPTIONS) == {
        "list",
        "clear",
        "expire-lease",
        "resume",
        "mend",
        "heal",
        "break",
        "step",
    }


SPELLINGS = {
    "plain": PLAIN,
    "CRLF": PLAIN.replace("\n", "\r\n"),
    "CR": PLAIN.replace("\n", "\r"),
    "BOM": PLAIN.encode("utf-8-sig"),
    "UTF-16": PLAIN.encode("utf-16"),
    "no final newline": PLAIN.rstrip(),
    "trailing tabs": PLAIN.replace("\n", " \t\n"),
    "tab after colon": PLAIN.replace(": ", ":\t"),
    "document markers": f"# comment\n---\n{PLAIN}...\n---\n",
    "capitals": PLAIN.replace("fault: delay-calls", "Fault: DELAY_CALLS").replace("fol", "Fol"),
    "quotes": PLAIN.replace("200", '"200"').replace("1.5s", "'1.5s'"),
    "bare seconds": PLAIN.replace("1.5s", "1.5").replace("60s", "060"),
    "other units": PLAIN.replace("1.5s", "1500 ms").replace("90s", "1m30s").replace("60s", "1 min"),
    "unit on ms": PLAIN.replace("200", "0.2 seconds"),
    "percentage": PLAIN.replace("0.25", "25 %"),
    "list of one": PLAIN.replace("Put", "[Put]"),
    "empty values": f"description:\ncluster: ~\n{PLAIN}",
    "merge key": "x-usual: &usual {ms: 200, for: 1s}\n" + PLAIN.replace("ms: 200", "<<: *usual"),
    "merge key last": "x-a: &a {at: 9, ms: 200}\n" + PLAIN.replace("ms: 200", "<<: *a"),
    "JSON": '{"name": "Caf\\u00e9", "load": {"duration": 90}, "faults": [{"at": 1.5, "for": 60,'
    '"fault": "delay-calls", "member": "follower", "method": "Put", "ms": 2e2, "ratio": 0.25}]}',
}


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_ordinary_spellings_mean_the_same(read, spelling: str) -> None:
    scenario = read(SPELLINGS[spelling])

    (step,) = scenario.steps
    options = {"method": ["Put"], "ms": 200, "ratio": 0.25}
    assert (scenario.name, scenario.load.seconds, scenario.size) == ("Café", 90, 3)
    assert step == Step(step.line, 1.5, "delay-calls", "follower", "", 60, options)


def test_fault_without_a_duration_lasts_until_the_load_ends(read) -> None:
    scenario = read("faults: [{at: 7, fault: cut}, {at: 1, fault: kill, target: applier}]")

    assert [(step.verb, step.seconds) for step in scenario.steps] == [("kill", 0), ("cut", 3)]


def fault(text: str) -> str:
    return f"faults:\n  - {{at: 1s, fault: cut}}\n  - {{at: 1s, {text}}}\n"


@pytest.mark.parametrize(
    ("content", "line", "cause"),
    [
        ("# nothing\n", 1, "the file is empty"),
        ("```yaml\nname: a\n```\n", 1, "Markdown code fence"),
        ("- a\n", 1, "must be a mapping"),
        ("name: a\n---\nname: b\n", 3, "a second document"),
        ("name: a\nname: b\n", 2, "has two values"),
        ("name: a\nload:\n\tkeys: 1\n", 3, "such as a tab"),
        ("name: a\nload: {keys: 1\n", 3, "invalid YAML.*from line 2"),
        ("name: a\nload: *missing\n", 2, "undefined alias"),
        (b"name: a\ndescription: caf\xe9\n", 2, "save the file as UTF-8"),
        ("name: a\nload:\xa0{}\n", 2, "no-break space"),
        ('name: "\\UFFFFFFFF"\n', 1, "escape"),
        ('name: "\\0"\n', 1, "invalid character"),
        ("name: !!python/name:os.system\n", 1, "tag .* is not supported"),
        ("- " * 900 + "a", 1, "nested too deeply"),
        ("#" * 300_000, 0, "larger than 256 KiB"),
        ("name: a\nfalts: []\n", 2, "unknown key 'falts'.*did you mean faults"),
        ("load: {keys:5}\n", 1, "put a space after the colon"),
        ("load:\n  duration: soon\n", 2, "must be a duration"),
        ("load:\n  duration: 1,5\n", 2, "must be a duration"),
        ("load:\n  duration: 2h\n", 2, "between 0.1 and 3600 s"),
        ("load:\n  clients: 2.5\n", 2, "whole number"),
        ("load:\n  rate: .nan\n", 2, "must be a number"),
        ("load:\n  duration: 1h\n  rate: 1000\n", 3, "at most 500000 operations"),
        ("load:\n  mix: {get: 1}\n", 2, "reads alone check nothing"),
        ("cluster:\n  size: 0\n", 2, "between 1 and 7"),
        ("cluster:\n  flags:\n    - --metrics=basic\n    - --nope\n", 4, "not defined: -nope"),
        ("cluster:\n  flags:\n    - --data-dir=/\n", 3, "set by the scenario runner"),
        ("faults:\n  - fault: cut\n", 2, "needs `at`"),
        (fault("fault: kil"), 3, "unknown fault 'kil'; use "),
        (fault("fault: kill"), 3, "needs an actor"),
        (fault("fault: kill, target: aplier"), 3, "unknown actor 'aplier'"),
        (fault("fault: kill, target: gateway-63"), 3, "unknown actor"),
        (fault("fault: kill, target: archiver"), 3, "unknown actor"),
        (fault("fault: kill, target: applier, for: 1s"), 3, "kill does not take for"),
        (fault("fault: drop, target: 'lessor:compactor'"), 3, "sends messages only to"),
        (fault("fault: reorder, target: m2"), 3, "must be FROM:TO"),
        (fault("fault: slow, target: applier, ms: 5000"), 3, "ms must be between"),
        (fault("fault: cut, member: m4"), 3, "unknown member 'm4'"),
        (fault("fault: cut, for: 10s"), 3, "lasts until 11 s, but the load ends at 10 s"),
        (fault("fault: fail-calls, method: Putt"), 3, "unknown method"),
        (fault("fault: fail-calls, prefix: /app/"), 3, "relative to the load's keys"),
        (fault("fault: fail-calls, prefix: register/5"), 3, "must match one"),
        ("load: {mix: {insert: 1}}\n" + fault("fault: fail-calls, prefix: reg"), 4, "must match"),
        (fault("fault: fail-calls, method: Lock"), 3, "never calls Lock"),
        (
            "load: {mix: {put: 1}}\n" + fault("fault: fail-calls, method: get"),
            4,
            "calls Put, Watch",
        ),
        ("cluster: {size: 1}\n" + fault("fault: cut, member: follower"), 4, "no follower"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_bad_file_is_refused_with_line_and_cause(read, content, line: int, cause: str) -> None:
    with pytest.raises(ScenarioError, match=cause) as refusal:
        read(content)

    assert refusal.value.line == line


@pytest.mark.parametrize("verb", ["compact", "fill-quota", "kill-member", "freeze-member"])
def test_given_cluster_refuses_faults_that_touch_other_keys_or_processes(read, verb: str) -> None:
    with pytest.raises(ScenarioError, match="cannot be used with --endpoints"):
        read(fault(f"fault: {verb}"), owns_cluster=False)


def test_aliases_are_not_expanded(read) -> None:
    levels = [f"x-{n}: &a{n} {{<<: [*a{n - 1}, *a{n - 1}, *a{n - 1}]}}" for n in range(1, 60)]

    scenario = read("\n".join(["x-0: &a0 {keys: 7}", *levels, "load: *a59"]))

    assert scenario.load.keys == 7
