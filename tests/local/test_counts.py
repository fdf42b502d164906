"""`fedtrain run` reports the scores that scikit-learn gives on all participants' records."""

from pathlib import Path
from typing import Any

import pytest

from fedoperator.cli.main import main
from tests.support.counting import SCRIPT, score_together

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("pods", ["Resident", "PerRound"])
@pytest.mark.release
def test_a_thousand_labels_give_exact_totals(federation: Any, pods: str, tmp_path: Path) -> None:
    (federation.folder / "train.py").write_text(SCRIPT)
    federation.of({}, rounds=1, pods=pods, evaluation={"baselines": ["Initial", "Alone"]})
    participants = [
        {
            "name": name,
            "trainer": {"env": [{"name": "NAME", "value": name}]},
            "scratch": {"claimName": name},
        }
        for name in ("a", "bbb")
    ]
    federation.change(participants=participants, personalization={"fineTune": {}})
    result = federation.run()
    assert result.returncode == 0, result.stderr

    status, together = federation.status, score_together({"a": 2, "bbb": 2})
    assert status["metrics"] == pytest.approx(together | {"loss": 2.5}, abs=1e-12)
    assert status["fromCounts"] == sorted(together)
    mean = status["baselines"]["mean"]["together"]["macro_f1"]
    assert mean != pytest.approx(together["macro_f1"], abs=0.01)
    assert status["baselines"]["fromCounts"] == {
        "initial": pytest.approx(score_together({"a": 0, "bbb": 0})),
        "alone": pytest.approx(score_together({"a": 1, "bbb": 3})),
        "together": pytest.approx(together),
    }
    tuned, after = status["personalized"]["macro_f1"], score_together({"a": 3, "bbb": 5})
    assert (tuned["before"], tuned["after"]) == pytest.approx(
        (together["macro_f1"], after["macro_f1"])
    )
    shown = f"accuracy {together['accuracy']:.4g} (over all records)"
    assert result.stdout.count(shown) == 2, "in the round's line, and in the last one"
    assert "loss=2.5 (mean over participants)" in result.stdout
    assert "fine-tuned by its participants" not in result.stdout, "the table has these scores"

    assert main(["export", str(federation.out), str(tmp_path / "model")]) == 0
    card = (tmp_path / "model/README.md").read_text()
    assert f"| {together['macro_f1']:.4g}, over all records |" in card
    assert "| 2.5, mean over participants |" in card
    assert "95% interval" in card.partition("Verdict for all together")[2]
