"""The Python examples from the current fault-injection guide and from that of release 0.1."""

from __future__ import annotations

import re
from pathlib import Path

GUIDES = {
    "today": Path(__file__).parents[3] / "docs" / "observe" / "fault-injection.md",
    "first": Path(__file__).with_name("first_guide.md"),
}
EXAMPLES = {
    name: re.findall(r"^```python\n(.*?)^```", guide.read_text(), re.M | re.S)
    for name, guide in GUIDES.items()
}
