"""`troupectl crash`: the reports root writes when a child ends that should not.

A report is a JSON file in `<data-dir>/member/crash`, named by time, actor and incarnation. It holds
no values: the recorder knows no payloads, and of an exception's text what is quoted is left out.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

from trouped.observe.member_view import MemberView, ObserveError

CRASH_DIRECTORY: Final = Path("member") / "crash"
SUFFIX: Final = ".json"


def crash_directory(data_dir: Path) -> Path:
    """Return where a member keeps its crash reports."""
    return data_dir / CRASH_DIRECTORY


def names(folder: Path) -> list[str]:
    """Return the names of the reports in a folder, oldest first."""
    if not folder.is_dir():
        return []
    return sorted(path.stem for path in folder.glob(f"*{SUFFIX}"))


def load(folder: Path, name: str) -> dict[str, Any]:
    """Return a report; `name` may be its beginning, or `last`. Raises ObserveError."""
    known = names(folder)
    found = known[-1:] if name == "last" else [one for one in known if one.startswith(name)]
    if not known:
        raise ObserveError(f"no actor has crashed: {folder} holds no report")
    if not found:
        raise ObserveError(f"no crash report begins with {name!r}; there are {', '.join(known)}")
    if len(found) > 1 and name not in found:
        raise ObserveError(f"{name!r} may be any of {', '.join(found)}")
    chosen = name if name in found else found[-1]
    try:
        report: dict[str, Any] = json.loads((folder / (chosen + SUFFIX)).read_text())
    except (OSError, ValueError) as error:
        raise ObserveError(f"cannot read the crash report {chosen}: {error}") from None
    return report


def listing(view: MemberView) -> list[dict[str, Any]]:
    """Return a row per report of a member, oldest first."""
    return reports(crash_directory(Path(view.info["data_dir"])))


def reports(folder: Path) -> list[dict[str, Any]]:
    """Return a row per report in a folder, oldest first."""
    rows = []
    for name in names(folder):
        report = load(folder, name)
        rows.append(
            {
                "name": name,
                "actor": report["actor"],
                "incarnation": report["incarnation"],
                "time": report["time"],
                "reason": report["reason"],
                "doing": report["doing"],
                "decision": report["decision"],
            }
        )
    return rows
