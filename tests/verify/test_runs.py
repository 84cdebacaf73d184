"""The release check and the search report a pass only if they have seen one."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.verify import runs
from tests.verify.__main__ import exit_code
from tests.verify.command import FAILED, NOT_VERIFIED
from tests.verify.runs import Job, Result, run_all
from tests.verify.search import Search
from tests.verify.suites import ROOT, Suite

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
SAMPLE = """
import pathlib, random, tempfile, pytest
from trouped.pytest_trouped.member import Member
pytestmark = pytest.mark.slow

def test_fails():
    choice = random.random()
    with tempfile.TemporaryDirectory() as folder, Member(pathlib.Path(folder)):
        pytest.fail(f"chose {choice}")

def test_is_skipped():
    pytest.skip("no Go")

def test_passes():
    pass
"""


@pytest.fixture
def sample(tmp_path: Path) -> str:
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    return str(tmp_path / "test_sample.py")


def run(folder: Path, *tests: str) -> Result:
    job = Job(Suite("sample", "", ()), [*tests, f"--rootdir={ROOT}"], 7, 1, folder / "logs")
    ((_, result),) = run_all([iter([job])])
    return result


def test_a_failure_keeps_its_logs_and_a_seed_that_repeats_it(tmp_path: Path, sample: str) -> None:
    choices = set()
    for folder in (tmp_path / "first", tmp_path / "second"):
        result = run(folder, sample)

        assert (result.passed, result.skip_reasons, exit_code([result])) == (1, ["no Go"], FAILED)
        (log,) = folder.glob("logs/*/*m1.log")
        assert "raft-node" in log.read_text()
        choices.add(re.search(r"chose 0\.\d+", log.with_name("failure.txt").read_text())[0])

    assert len(choices) == 1
    assert re.fullmatch(r"TROUPED_TEST_SEED=7 .*::test_fails", *result.failures)


def test_only_tests_that_have_run_verify_anything(tmp_path: Path, sample: str) -> None:
    names = {"passes": 0, "is_skipped": NOT_VERIFIED, "is_missing": FAILED}

    codes = {name: exit_code([run(tmp_path / name, f"{sample}::test_{name}")]) for name in names}

    assert codes == names


def test_a_job_that_hangs_is_stopped(tmp_path: Path, sample: str, monkeypatch) -> None:
    monkeypatch.setattr(runs, "SILENT_SECONDS_MAX", 0)

    (command,) = run(tmp_path, f"{sample}::test_passes").failures

    assert subprocess.run(command, shell=True, cwd=ROOT, check=False).returncode == 0


def test_the_search_shares_its_time_and_goes_on_after_a_failure(tmp_path, monkeypatch) -> None:
    suites = [Suite("a", "", ("fails", "skips"), percent=30), Suite("b", "", ("b",), percent=10)]
    results = {"fails": Result(passed=1, failures=["repeat"]), "skips": Result()}
    jobs = []
    monkeypatch.setattr("tests.verify.search.time.monotonic", lambda: len(jobs))
    search = Search(suites, 8, tmp_path)

    ((lane, *_),) = search.stages()
    for job in lane:
        jobs.append(job)
        job.folder.mkdir()
        search.done(job, results.get(job.tests[0], Result(passed=1)))

    assert sorted(job.tests[0] for job in jobs) == [*["b"] * 2, *["fails"] * 5, "skips"]
    assert len({job.seed for job in jobs}) == len(jobs)
    assert len(list(tmp_path.iterdir())) == 5
