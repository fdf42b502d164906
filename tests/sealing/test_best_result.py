"""`result: Best` works with secure aggregation, and with signed and compressed updates."""

import pytest

from tests.support import peak
from tests.support.local.continuation import seal
from tests.support.local.federation import Federation
from tests.support.sealing_commands import ended
from tests.support.tiers import for_release

pytestmark = [pytest.mark.processes, for_release]


@pytest.mark.parametrize("updates", ["sealed", "compressed"])
def test_the_best_model_is_delivered_and_its_lineage_holds(updates, tmp_path):
    spec, options = seal(tmp_path, holders="ab" if updates == "sealed" else "")
    spec |= peak.SPEC | {"pods": "Resident", "history": 2, "output": {"claimName": "models"}}
    spec["strategy"] = {"normBound": 2.0}
    if updates == "compressed":
        spec["compression"] = {"codec": "Int8", "download": "Int8"}
    federation = Federation(tmp_path).of(**spec)
    (tmp_path / "train.py").write_text(peak.SCRIPT)
    (tmp_path / "models").mkdir()
    run = ("run", "federation.yaml", "--out=out", "--claim=models=models")
    code, said = ended(tmp_path, *run, *options)
    assert code == 0, said

    result, output = federation.status["result"], tmp_path / "models" / "linear"
    assert peak.read_round(output) == result["round"] == peak.BEST_ROUND
    assert result["metrics"] == {"accuracy": pytest.approx(0.9)}
    assert result["model"]["digest"] in (output / "README.md").read_text()
    code, said = ended(tmp_path, "models", "verify", "out", "--roster=roster.json")
    assert code == 0, said
