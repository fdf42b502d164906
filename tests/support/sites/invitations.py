"""Writes manifests, and invites sites to them."""

import contextlib
import io
import re
from pathlib import Path

from fedoperator.cli import main
from fedoperator.client import manifest
from fedoperator.protocol.joining import Invitation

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


def invite(file: Path, *words: str) -> dict[str, Invitation]:
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        assert main.main(["site", "invite", *words, f"--to={file}"]) == 0
    found = map(Invitation.from_text, re.findall(r"--join (\S+)", printed.getvalue()))
    return {one.name: one for one in found}


def revoke(file: Path, site: str) -> None:
    with manifest.edit(file) as found:
        found.set_site(site, found.read_sites()[site].replace(keys=[]).to_dict())
