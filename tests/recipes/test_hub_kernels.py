"""No code is downloaded from the Hub to run beside a member's records."""

import os
import subprocess
import sys

import pytest

from fedtrain import launch

pytestmark = [pytest.mark.processes, pytest.mark.promise, pytest.mark.real_python]

LOAD = """
import sys, transformers

sizes = dict(vocab_size=8, hidden_size=8, intermediate_size=8, num_attention_heads=2)
config = transformers.LlamaConfig(num_hidden_layers=1, **sizes)
transformers.LlamaForCausalLM(config).save_pretrained(sys.argv[1])
assert not transformers.AutoModelForCausalLM.from_pretrained(sys.argv[1]).use_kernels
"""

OWN_PROGRAM = f"""
from fedtrain.common.short_process import import_quickly

with import_quickly():
    import torch
{LOAD}
import bitsandbytes  # On some CPUs, this asks for a kernel whatever USE_HUB_KERNELS says.

assert not [name for name in sys.modules if name.startswith("kernels.")]
"""


def run(program, folder, environment):
    command = [sys.executable, "-c", program, folder]
    environment = environment | {"HF_HUB_OFFLINE": "1"}
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)
    assert ended.returncode == 0, ended.stderr


def test_fedtrains_own_programs_cannot_use_them(tmp_path):
    run(OWN_PROGRAM, tmp_path, os.environ | {"USE_HUB_KERNELS": "YES"})


def test_a_script_uses_them_only_if_its_owner_asks(tmp_path):
    environment = {name: value for name, value in os.environ.items() if name != "USE_HUB_KERNELS"}
    asked = environment | {"USE_HUB_KERNELS": "YES"}
    for one in (environment, asked):
        launch.prepare_environment(one, nodes=1)
    run(LOAD, tmp_path, environment)
    assert asked["USE_HUB_KERNELS"] == "YES"
