"""Writes manifests, and invites sites to them."""

import atexit
import contextlib
import functools
import io
import json
import re
import shutil
import tempfile
from pathlib import Path

import pytest

from fedoperator.cli import main
from fedoperator.client import manifest
from fedoperator.protocol.joining import Invitation
lazy from tests.support.init_command import stay_in_process

SEALABLE = """\
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: digits}
spec:
  rounds: 1  # a comment to keep
  trainer: {image: none, command: [python, train.py]}
  strategy: {normBound: 100}
  weight: {by: Uniform}
  participants: [{name: north}]
"""
"""A training that `--holders` can seal."""


def a_manifest(folder: Path, text: str = SEALABLE) -> Path:
    (folder / "federation.yaml").write_text(text)
    return folder / "federation.yaml"


def a_project(folder, epsilon, recipe="TextClassification"):
    """Copy a project of `fedtrain init` for three branches to `folder`, and return its manifest."""
    shutil.copytree(_write_project(epsilon, recipe).name, folder, dirs_exist_ok=True)
    return folder / "federation.yaml"


@functools.cache
def _write_project(epsilon, recipe):
    home = tempfile.TemporaryDirectory(prefix="fedtrain-project-")
    atexit.register(home.cleanup)
    folder = Path(home.name)
    answers = {
        "TextClassification": lambda n, text: {"text": text, "label": ("card", "loan")[n % 2]},
        "TokenClassification": lambda n, text: {"text": text, "spans": [[16, 20, "product"]]},
        "SFT": lambda n, text: {"prompt": text, "completion": f"It is in the post, as item {n}."},
    }
    with (folder / "tickets.jsonl").open("w") as file:
        for n, branch in enumerate(["leeds", "york", "hull"] * 130):
            record = answers[recipe](n, f"Where is it, my card that I have ordered on day {n}?")
            print(json.dumps(record | {"branch": branch}), file=file)
    words = ["init", str(folder / "tickets.jsonl"), "--split-by=branch", f"--out={folder}"]
    if epsilon:
        words += [f"--epsilon={epsilon}", "--one-record-per-person"]
    with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(io.StringIO()):
        stay_in_process(patch)
        assert main.main(words) == 0
    return home


def invite(file: Path, *words: str) -> dict[str, Invitation]:
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        assert main.main(["site", "invite", *words, f"--to={file}"]) == 0
    found = map(Invitation.from_text, re.findall(r"--join (\S+)", printed.getvalue()))
    return {one.name: one for one in found}


def revoke(file: Path, site: str) -> None:
    with manifest.edit(file) as found:
        found.set_site(site, found.read_sites()[site].replace(keys=[]).to_dict())
