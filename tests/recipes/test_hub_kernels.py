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

NEEDS_FLASH_ATTENTION = """
try:
    transformers.AutoModelForCausalLM.from_config(config, attn_implementation="flash_attention_2")
except ImportError:
    assert "kernels" not in sys.modules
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


def prepare_for_script(**variables):
    environment = {name: value for name, value in os.environ.items() if name != "USE_HUB_KERNELS"}
    environment |= variables
    launch.prepare_environment(environment, nodes=1)
    launch.hide_hub_kernels(environment)
    return environment


def test_a_script_cannot_use_them_even_if_it_imports_transformers_first(tmp_path):
    run(LOAD + NEEDS_FLASH_ATTENTION, tmp_path, prepare_for_script())


@pytest.mark.parametrize(
    ("variables", "start", "is_found"),
    [
        ({}, "", False),
        ({"USE_HUB_KERNELS": "0"}, "", False),
        ({"USE_HUB_KERNELS": "yes"}, "", True),
        ({}, "import os; os.environ['USE_HUB_KERNELS'] = 'YES'", True),
    ],
)
def test_a_script_finds_their_package_only_if_its_owner_asks(tmp_path, variables, start, is_found):
    found = "import importlib.util\nis_found = bool(importlib.util.find_spec('kernels'))"
    run(
        f"{start}\n{found}\nassert is_found is {is_found}",
        tmp_path,
        prepare_for_script(**variables),
    )


def test_a_script_keeps_its_own_kernels_and_its_sitecustomize(tmp_path):
    (tmp_path / "kernels.py").write_text("IS_OWN = True")
    (tmp_path / "sitecustomize.py").write_text("IS_OWN = True")
    program = "import kernels, sitecustomize\nassert kernels.IS_OWN and sitecustomize.IS_OWN"
    run(program, tmp_path, prepare_for_script(PYTHONPATH=str(tmp_path)))
