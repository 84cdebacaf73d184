"""The result of a suite: read from pytest's report, and kept for the code that it tested."""

from __future__ import annotations

import hashlib
import json
import subprocess
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

from tests.support.effort import PROPERTY_PREFIX
from tests.verify.suites import ROOT

NOT_PRODUCT: Final = ("tests", "benchmarks", "docs", ".ci", "Makefile", "*.md")


@dataclass
class Result:
    """`amounts` covers only the tests that passed."""

    fingerprint: str = ""
    seconds: float = 0.0
    passed: int = 0
    failures: list[str] = field(default_factory=list)
    skip_reasons: list[str] = field(default_factory=list)
    amounts: dict[str, int] = field(default_factory=dict)

    @property
    def is_verified(self) -> bool:
        return bool(self.passed) and not self.failures and not self.skip_reasons

    def add_report(self, path: Path, exit_code: int) -> None:
        """Count the tests of a JUnit report. A run that ended abnormally is a failure."""
        cases = ElementTree.parse(path).iter("testcase") if path.exists() else ()
        for case in cases:
            if "name" not in case.attrib:
                continue  # the test that was running when pytest was interrupted
            if case.find("failure") is not None or case.find("error") is not None:
                self.failures.append(case.attrib["name"])
            elif (skipped := case.find("skipped")) is not None:
                self.skip_reasons.append(skipped.attrib["message"])
            else:
                self._add_passed(case)
        if exit_code and not self.failures:
            self.failures.append(f"pytest exited with {exit_code}")

    def _add_passed(self, case: ElementTree.Element) -> None:
        self.passed += 1
        for found in case.iter("property"):
            if unit := found.attrib["name"].partition(PROPERTY_PREFIX)[2]:
                self.amounts[unit] = self.amounts.get(unit, 0) + int(found.attrib["value"])

    def save(self, path: Path) -> None:
        draft = path.with_suffix(".new")
        draft.write_text(json.dumps(asdict(self), indent=1))
        draft.replace(path)

    @classmethod
    def load(cls, path: Path, fingerprint: str) -> Result:
        """Return the saved result if it is of the same code, and otherwise an empty one."""
        saved = cls(**json.loads(path.read_text())) if path.exists() else cls()
        return saved if saved.fingerprint == fingerprint else cls(fingerprint)


def digest(paths: Iterable[Path]) -> str:
    """Return a short hash of the names and contents of files."""
    total = hashlib.sha256()
    for path in sorted(filter(Path.is_file, paths)):
        total.update(bytes(path.relative_to(ROOT)) + hashlib.sha256(path.read_bytes()).digest())
    return total.hexdigest()[:16]


def product_digest() -> str:
    """Return the digest of the product's files, including changes that are not committed."""
    names = _git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    return digest(ROOT / name for name in names)


def product_commit() -> str:
    """Name the last commit that changed the product."""
    changes = " with uncommitted changes" if _git("status", "--porcelain") else ""
    return _git("log", "-1", "--format=%h").strip() + changes


def _git(*arguments: str) -> str:
    product = [f":(exclude){name}" for name in NOT_PRODUCT]
    return subprocess.check_output(["git", *arguments, "--", ".", *product], cwd=ROOT, text=True)
