"""Signals by pidfd, on any build of Python."""

import os
import signal
import subprocess

import pytest

from trouped.supervisor.faults import pidfd

pytestmark = pytest.mark.e2e


def test_a_signal_reaches_the_process_until_it_is_gone() -> None:
    with subprocess.Popen(["sleep", "30"]) as child:
        descriptor = pidfd.open_process(child.pid)
        pidfd.send_signal(descriptor, signal.SIGKILL)

    assert child.returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        pidfd.send_signal(descriptor, signal.SIGKILL)
    os.close(descriptor)
