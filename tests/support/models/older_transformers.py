"""Runs Python with Transformers 4.57, which llama.cpp's converter and KServe 0.19 install."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

PACKAGES = ("transformers==4.57.6", "huggingface_hub==0.36.2", "tokenizers==0.22.2", "requests")


def install(folder: Path) -> Path:
    """Install it in `folder`. It takes torch and all other packages from this environment."""
    pip = [sys.executable, "-m", "pip", "install", "--quiet", f"--target={folder}"]
    subprocess.run([*pip, "--no-deps", *PACKAGES[:-1]], check=True, timeout=600)
    subprocess.run([*pip, PACKAGES[-1]], check=True, timeout=600)
    return folder


def run(folder: Path, script: str, given: Any) -> Any:
    """Run a script that reads JSON from its input and prints JSON, with the installed `folder`."""
    check = "import transformers; assert transformers.__version__ == '4.57.6'\n"
    printed = subprocess.check_output(
        [sys.executable, "-c", check + script],
        input=json.dumps(given),
        env=os.environ | {"PYTHONPATH": str(folder)},
        text=True,
        timeout=600,
    )
    return json.loads(printed)
