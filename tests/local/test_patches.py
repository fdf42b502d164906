"""With `compression.download`, participants and commands use the global models as before."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

from fedoperator.cli import main
from tests.support.aggregation.patches import read_model, read_state
from tests.support.tiers import for_release

pytestmark = [pytest.mark.processes, for_release]


def test_a_run_with_patches_learns_and_its_model_can_be_copied(
    federation: Any, three: Any, tmp_path: Path
) -> None:
    federation.of(
        three(),
        rounds=4,
        parameters={"lr": 0.2},
        evaluation={"by": "a"},
        compression={"codec": "Int8", "download": "Int4"},
    )
    # With a scratch, participants find their own remainders through the manifest's last_accepted.
    participants = yaml.safe_load(federation.file.read_text())["spec"]["participants"]
    federation.change(
        participants=[{**one, "scratch": {"claimName": one["name"]}} for one in participants]
    )
    ended = federation.run()
    assert ended.returncode == 0, ended.stderr
    out, copy = str(federation.out), tmp_path / "copy"
    assert main.main(["models", "download", out, str(copy)]) == 0
    assert main.main(["models", "verify", str(copy), "--digest", federation.digest]) == 0
    assert main.main(["export", out, str(tmp_path / "exported")]) == 0
    assert sorted(read_state(copy)) == ["remainder/b", "remainder/w"]
    np.testing.assert_allclose(read_model(tmp_path / "exported")["w"], [1, -2, 3], atol=0.05)
