"""A recipe's process imports only what it needs, and ends with a clean log."""

import os
import subprocess
import sys

import pytest

from fedtrain.contract import BASE_ENV, DATA_ENV
from tests.support.models.checkpoints import a_checkpoint

pytestmark = [pytest.mark.processes, pytest.mark.release]

PROGRAM = """
import runpy, sys
runpy.run_module("fedtrain.recipes.sft", run_name="__main__")
slow = {"bitsandbytes", "datasets", "pandas", "scipy", "torchvision", "transformers.trainer"}
assert not any(map(sys.modules.get, slow)), slow & sys.modules.keys()
from peft.import_utils import is_bnb_available
assert is_bnb_available(), "a quantized model would get the wrong layers"
"""


WITHOUT_IMAGES = "import sys; sys.modules |= {'PIL': None, 'torchvision': None}"


@pytest.mark.parametrize("setup", ["", WITHOUT_IMAGES], ids=["all", "no Pillow or torchvision"])
def test_training_an_adapter_imports_no_slow_library_in_vain(tmp_path, setup):
    base = a_checkpoint(tmp_path / "base")
    (tmp_path / "train.csv").write_text("text\nw3 w4 w5\n")
    done = subprocess.run(
        [sys.executable, "-c", setup + PROGRAM, "--lora", "--files=train.csv"],
        env=os.environ | {BASE_ENV: str(base), DATA_ENV: str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 0, done.stderr
    assert "nanobind" not in done.stderr
