"""Without a privacy budget, a participant's fine-tuned model is shown and exported by name."""

import json

import numpy as np
import pytest
import yaml
from safetensors import numpy as safetensors

from fedoperator.cli import main
from fedoperator.notebook.local import LocalRun

pytestmark = [pytest.mark.processes, pytest.mark.thorough]

SPEC = """
rounds: 1
pods: Resident
model: {base: {claimName: base}}
recipe:
  name: SFT
  data: {files: [train.jsonl], testFiles: [test.jsonl]}
  systemPrompt: w31 w30
  maxNewTokens: 3
  learningRate: 0.02
adapters: {aggregation: Product, rank: 2}
weight: {by: Uniform}
evaluation: {baselines: [Initial, Alone], memorization: {}}
personalization: {fineTune: {parameters: {epochs: 2}}}
participants:
- {name: north, data: {claimName: north}}
- {name: south, data: {claimName: south}}
"""


def write_records(file, words):
    rows = [{"prompt": f"w{word}", "completion": f"w{30 + word % 2} w{word}"} for word in words]
    file.parent.mkdir(exist_ok=True)
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))


@pytest.mark.release
def test_a_member_without_a_scratch_claim_gets_its_own_model(tmp_path, monkeypatch, capfd):
    from tests.support.recipes import sft

    def run(*words, succeeds=True):
        code = main.main(list(words))
        said = "".join(capfd.readouterr())
        assert (code == 0) == succeeds, said
        return said

    monkeypatch.chdir(tmp_path)
    sft.a_model().save_pretrained("base")
    sft.a_tokenizer().save_pretrained("base")
    for name, words in (("north", range(5, 14)), ("south", range(14, 16))):
        write_records(tmp_path / name / "train.jsonl", words)
        write_records(tmp_path / name / "test.jsonl", range(16, 20))
    header = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    manifest = header | {"metadata": {"name": "notes"}, "spec": yaml.safe_load(SPEC)}
    (tmp_path / "notes.yaml").write_text(yaml.safe_dump(manifest))
    claims = [f"--claim={name}={name}" for name in ("base", "north", "south")]
    said = run("run", "notes.yaml", "--out=out", *claims)
    assert "INITIAL ALONE SHARED FINE-TUNED" in " ".join(said.split())
    assert "mean AUC" in " ".join(said.split())

    (own,) = (tmp_path / "out/scratch/south").rglob("personal/*")
    loss = json.loads((own / "metrics.json").read_text())["after"]["loss"]
    assert f"{loss:.4g}" in run("describe", "out", "--all")
    assert f"south {own} " in " ".join(run("describe", "out").split())
    assert f"{loss:.4g}" in LocalRun(tmp_path / "out")._repr_html_()

    said = run("export", "out", "own", "--adapted=south")
    assert "not checked for memorization" in said
    assert "may have forgotten" in said
    exported = safetensors.load_file("own/adapter_model.safetensors")
    np.testing.assert_equal(exported, safetensors.load_file(own / "model.safetensors"))
    card = (tmp_path / "own/README.md").read_text()
    for text in ("is not private", "No check for that was reported", "w31 w30"):
        assert text in card
    for text in ("AUC", "Metric", "Verdict"):
        assert text not in card
    assert "north, south" in run("export", "out", "other", "--adapted=west", succeeds=False)
