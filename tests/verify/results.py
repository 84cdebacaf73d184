"""The result of a suite: read from pytest's report, and kept for the code that it tested."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import pytest

from tests.support.effort import PROPERTY_PREFIX

RATIO_PREFIX: Final = "ratio of "


@dataclass
class Result:
    """`passed` and `amounts` cover the tests whose safety and liveness checks held."""

    fingerprint: str = ""
    seconds: float = 0.0
    passed: int = 0
    failures: list[str] = field(default_factory=list)
    late: list[str] = field(default_factory=list)
    """The tests that missed only a bound on speed."""
    retried: list[str] = field(default_factory=list)
    ratios: dict[str, float] = field(default_factory=dict)
    skip_reasons: list[str] = field(default_factory=list)
    amounts: dict[str, int] = field(default_factory=dict)

    @property
    def is_verified(self) -> bool:
        return bool(self.passed) and not self.failures and not self.skip_reasons

    def add_report(self, path: Path, exit_code: int) -> None:
        """Count the tests of a JUnit report. A run that ended abnormally is a failure."""
        cases = ElementTree.parse(path).iter("testcase") if path.exists() else ()
        for case in cases:
            if "name" in case.attrib:  # or else pytest was interrupted during this test
                self._add_case(case)
        is_explained = self.failures or (self.late and exit_code == pytest.ExitCode.TESTS_FAILED)
        if exit_code and not is_explained:
            self.failures.append(f"pytest exited with {exit_code}")

    def _add_case(self, case: ElementTree.Element) -> None:
        test, has_failed = case.attrib["name"], case.find("failure") is not None
        properties = [(one.attrib["name"], one.attrib["value"]) for one in case.iter("property")]
        self.retried += [test for name, _ in properties if name == "retried"]
        if case.find("error") is not None or (has_failed and "late" not in dict(properties)):
            self.failures.append(test)
        elif (skipped := case.find("skipped")) is not None:
            self.skip_reasons.append(skipped.attrib["message"])
        else:
            self.passed += 1
            if has_failed:
                self.late.append(test)
            for name, value in properties:
                if unit := name.partition(PROPERTY_PREFIX)[2]:
                    self.amounts[unit] = self.amounts.get(unit, 0) + int(value)
                elif figure := name.partition(RATIO_PREFIX)[2]:
                    self.ratios[figure] = float(value)

    def save(self, path: Path) -> None:
        draft = path.with_suffix(".new")
        draft.write_text(json.dumps(asdict(self), indent=1))
        draft.replace(path)

    @classmethod
    def load(cls, path: Path, fingerprint: str) -> Result:
        """Return the saved result if it is of the same code, and otherwise an empty one."""
        saved = cls(**json.loads(path.read_text())) if path.exists() else cls()
        return saved if saved.fingerprint == fingerprint else cls(fingerprint)
