"""A forked participant can train, whatever earlier tests have done in the test's process."""

import pytest
import torch
from torch._subclasses import FakeTensorMode

from tests.support.privacy import forks

pytestmark = pytest.mark.processes


def run_backward():
    torch.ones(1, requires_grad=True).sum().backward()
    return 0


def test_a_forked_process_can_run_backward_after_its_parent_used_fake_tensors():
    with FakeTensorMode():
        torch.ones(1)
    run_backward()
    assert forks.end(forks.start(run_backward)) == 0
