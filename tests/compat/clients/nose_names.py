"""A pytest plugin for python-etcd's tests: names that were there when they were written."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import ModuleType
from unittest import TestCase


def nottest(function: Callable[..., None]) -> Callable[..., None]:
    """Mark what is no test, as nose's decorator did."""
    function.__test__ = False
    return function


TestCase.assertEquals = TestCase.assertEqual
_tools = ModuleType("nose.tools")
_tools.nottest = nottest
sys.modules |= {"nose": ModuleType("nose"), "nose.tools": _tools}
