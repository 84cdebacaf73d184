"""docs/flags.md from the flags themselves: `make flags-page`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

from trouped.supervisor.config.defaults import GATES_WITH_EFFECT, WITHOUT_EFFECT
from trouped.supervisor.config.feature_gates import GATES
from trouped.supervisor.config.flags import SECTIONS, Flag, Kind

HEAD: Final = """\
# Flags

All of etcd's, and some of trouped's own (*Troupe*). `make flags-page` writes this page from
`supervisor/config/flags.py`.

- On the command line: `--name value` or `--name=value`, with one dash or two. A boolean stands
  alone or has its value behind `=`. Durations are Go's: `1h30m`, `100ms`.
- As a variable: `ETCD_` and the name, as in `ETCD_DATA_DIR`. A flag that is given both ways ends
  the start.
- In the file of `--config-file`, YAML or JSON: the key is the flag's name, unless said otherwise
  below. Durations are whole nanoseconds there, and lists of URLs are texts with commas. A text that
  looks like a number or a boolean needs quotes: `auto-compaction-retention: "24"`. Keys that nobody
  knows are named in the log. All other flags and variables are then ignored.

*No effect* means accepted and checked: what the flag is about is not built, or does not exist here.
"""


def page() -> str:
    """Return the whole page."""
    parts = [HEAD]
    for section, flags in SECTIONS.items():
        parts.append(f"## {section}\n\n| flag | default | |\n|---|---|---|")
        parts += [f"| `--{flag.name}` | {_default(flag)} | {_about(flag)} |" for flag in flags]
        parts.append("")
    parts.append("## Feature gates\n\n| gate | default | |\n|---|---|---|")
    for name, (default, stage) in GATES.items():
        effect = "" if name in GATES_WITH_EFFECT else " *No effect.*"
        parts.append(f"| `{name}` | `{str(default).lower()}` | {stage.capitalize()}.{effect} |")
    return "\n".join(parts) + "\n"


def _default(flag: Flag) -> str:
    text = "${name}.etcd" if flag.name == "data-dir" else flag.default
    return f"`{text}`" if text else ""


def _about(flag: Flag) -> str:
    text = flag.usage.replace("|", " or ")  # what stands in a table
    if flag.name in WITHOUT_EFFECT and "without effect" not in text:
        text += " *No effect.*"
    if flag.kind is Kind.CHOICE:
        text += f" One of {', '.join(f'`{choice}`' for choice in flag.choices)}."
    if flag.key == "":
        return f"{text} Not in the file."
    return text if flag.key is None else f"{text} Key: `{flag.key}`."


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(page())
