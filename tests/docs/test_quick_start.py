"""The tables that `make run` writes fit the example's manifest."""

import collections
import csv
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from fedoperator.api.training import TrainingSpec
from tests.support.docs import ROOT

EXAMPLE = ROOT / "examples" / "02-lora-llm"


@pytest.mark.release
@pytest.mark.thorough
def test_the_quick_start_learns_every_record_and_so_warns_of_none(tmp_path: Path) -> None:
    makefile = (ROOT / "Makefile").read_text()
    (flags,) = re.findall(r"\$\(LORA\)/prepare\.py runs/diagnoses(.*)", makefile)
    command = [sys.executable, EXAMPLE / "prepare.py", tmp_path, *flags.split()]
    subprocess.run(command, check=True, timeout=120)
    with (tmp_path / "train.csv").open(encoding="utf-8", newline="") as table:
        records = collections.Counter(row["hospital"] for row in csv.DictReader(table))

    manifest = yaml.safe_load((EXAMPLE / "federation.yaml").read_text())
    spec = TrainingSpec.model_validate(manifest["spec"])
    drawn = spec.rounds * spec.recipe.steps * spec.recipe.batch_size
    assert records == {participant.name: drawn for participant in spec.participants}
