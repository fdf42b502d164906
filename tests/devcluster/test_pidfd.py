"""Tests the handles of processes."""

import os
import signal
import subprocess

import pytest

from devcluster import pidfd

pytestmark = pytest.mark.linux


def test_a_handle_signals_its_process_until_that_has_ended():
    with subprocess.Popen(["sleep", "30"]) as child:
        handle = pidfd.open_process(child.pid)
        pidfd.send_signal(handle, signal.SIGTERM)
    assert child.returncode == -signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        pidfd.send_signal(handle, signal.SIGTERM)
    os.close(handle)
    with pytest.raises(ProcessLookupError):
        pidfd.open_process(child.pid)
