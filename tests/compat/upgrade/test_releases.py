"""A missing release skips the upgrade tests on a developer's machine, and fails them in CI."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.upgrade import releases

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize(
    ("ci", "outcome"), [("", pytest.skip.Exception), ("true", pytest.fail.Exception)]
)
def test_missing_data_and_commits_are_skipped_only_outside_ci(
    ci: str, outcome: type[BaseException], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CI", ci)
    monkeypatch.setenv("TROUPED_RELEASED", str(tmp_path))
    monkeypatch.setitem(releases.COMMITS, "0.1", "0000000")
    either = (pytest.skip.Exception, pytest.fail.Exception)

    with pytest.raises(either, match=r"no data of release 0\.1") as data:
        releases.samples("0.1")
    with pytest.raises(either, match="commit 0000000") as commit:
        releases.install("0.1", tmp_path)

    assert data.type is commit.type is outcome
