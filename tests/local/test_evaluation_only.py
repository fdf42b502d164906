"""`fedtrain run` with `rounds: 0`, and the commands that read its folder."""

import pytest

from fedoperator.cli.main import main
from tests.support.local.federation import three

pytestmark = pytest.mark.processes


def test_a_stored_model_is_scored_at_each_participant(federation, tmp_path, capsys):
    import numpy as np
    from safetensors.numpy import save_file

    # This is the rule of the data of a, from which that of b and c differ by 0.1 and 0.2.
    weights = {"w": np.array([1, -2, 3], np.float32), "b": np.array([0.5], np.float32)}
    (tmp_path / "models").mkdir()
    save_file(weights, tmp_path / "models" / "best.safetensors")
    federation.of(three(), rounds=0, model={"claimName": "models", "path": "best.safetensors"})
    claim = f"--claim=models={tmp_path / 'models'}"
    result = federation.run(claim)
    assert result.returncode == 0, result.stderr
    assert "Succeeded: 3 participants evaluated the model in models/best.safet" in result.stdout
    assert "says" not in "".join(log.read_text() for log in federation.out.glob("logs/*"))
    assert main(["describe", str(federation.out)]) == 0
    for output in (result.stdout, capsys.readouterr().out):
        rows = [line.split() for line in output.splitlines()]
        assert ["b", "30", "0.01"] in rows
        assert ["c", "40", "0.04"] in rows

    assert main(["plan", str(federation.file), claim]) == 0
    assert "pods        5: 1 prepare, 1 init, 3 evaluate" in capsys.readouterr().out
    assert main(["export", str(federation.out), str(tmp_path / "export")]) == 0
    assert "only evaluated" in (tmp_path / "export" / "README.md").read_text()

    federation.change(rounds=2)
    refused = federation.run(claim)
    assert (refused.returncode, "has succeeded" in refused.stderr) == (1, True)
