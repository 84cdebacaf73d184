"""The Python examples from the plugin's reference page and from the guide of release 0.1."""

from __future__ import annotations

import re
from pathlib import Path

GUIDES = {
    "today": Path(__file__).parents[3] / "docs" / "reference" / "pytest.md",
    "first": Path(__file__).with_name("first_guide.md"),
}
EXAMPLES = {
    name: re.findall(r"^```python\n(.*?)^```", guide.read_text(), re.M | re.S)
    for name, guide in GUIDES.items()
}
