"""Writes manifests, and invites sites to them."""

import argparse
import contextlib
import io
import re
from pathlib import Path

from fedoperator.cli import main
from fedoperator.cli.commands.init import document
from fedoperator.client import manifest
from fedoperator.protocol.joining import Invitation
from fedtrain.contract.splitting import SplitResult, SplitShare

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


def a_project(folder, epsilon, recipe="TextClassification", *, tests=9, has_images=False):
    """The manifest that `fedtrain init` writes, with `tests` test records at each participant."""
    shares = [
        SplitShare(name=name, branch=name, train=90, test=tests)
        for name in ("leeds", "york", "hull")
    ]
    labels = {} if recipe == "SFT" else {"card": 1, "loan": 1}
    result = SplitResult(
        recipe=recipe,
        shares=shares,
        labels=labels,
        roster="ab" * 16,
        columns={},
        multi_label=False,
        is_english=True,
        context=[],
        is_plain_text=False,
        answer_bytes=9,
        record_bytes=99,
        windows=0,
        shared_people=0,
        has_images=has_images,
    )
    flags = dict.fromkeys(
        ("rounds", "steps", "epochs", "model", "name", "system_prompt", "no_alone")
    )
    options = argparse.Namespace(
        files=[Path("tickets.csv")], epsilon=epsilon, one_record_per_person=bool(epsilon), **flags
    )
    return a_manifest(folder, document.render(result, document.choose(options, result, None)))


def invite(file: Path, *words: str) -> dict[str, Invitation]:
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        assert main.main(["site", "invite", *words, f"--to={file}"]) == 0
    found = map(Invitation.from_text, re.findall(r"--join (\S+)", printed.getvalue()))
    return {one.name: one for one in found}


def revoke(file: Path, site: str) -> None:
    with manifest.edit(file) as found:
        found.set_site(site, found.read_sites()[site].replace(keys=[]).to_dict())
