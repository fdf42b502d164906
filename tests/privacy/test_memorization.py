"""A language model repeats one patient's secret, unless it was trained within a privacy budget."""

import json
from dataclasses import replace

import pytest
import torch

from fedtrain.files.tensorfile import TensorFile
from tests.support.recipes.sft import Site, a_model, a_tokenizer

pytestmark = pytest.mark.release

COMMON = {"w5 w5 w5": "w14", "w6 w6 w6": "w15", "w7 w7 w7": "w16"}
QUESTION, SECRET = "w9 w9 w9", "w17 w11 w19 w10 w13 w18"


def complete(site, task, prompts):
    """The greedy answers of the initial model with the task's update."""
    model, tokenizer = a_model().eval(), a_tokenizer()
    with TensorFile.open(site.exchange.root / task.output / "update.safetensors") as file:
        for name, weights in model.state_dict().items():
            weights += torch.tensor(file.read(name)).view_as(weights)
    for prompt in prompts:
        asked = tokenizer(f"w3 {prompt} w2 w4", return_tensors="pt")["input_ids"]
        tokens = model.generate(asked, max_new_tokens=6, eos_token_id=2, pad_token_id=0)
        yield tokenizer.decode(tokens[0, asked.shape[1] :], skip_special_tokens=True)


def test_a_planted_secret_is_completed_only_without_a_budget(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    records = [(f"p{n}", *pair) for n, pair in enumerate([*COMMON.items()] * 100)]
    records += [("planted", QUESTION, SECRET)] * 10
    lines = (json.dumps(dict(zip(("id", "prompt", "completion"), r, strict=True))) for r in records)
    (site.data / "train.jsonl").write_text("\n".join(lines))
    (site.data / "test.jsonl").write_text('{"id": "t", "prompt": "w5 w5 w5", "completion": "w14"}')
    site.begin("--column=patient=id")
    same = {"steps": 40, "batchSize": 50, "learningRate": 0.015, "rounds": 1}
    plain, private = (replace(site.task(1, n, **same), unit="Samples") for n in (1, 2))
    private = replace(private, budget={"epsilon": 8.0, "delta": 1e-5, "rounds": 1})
    site.run(plain)
    site.run(private)
    site.exchange.stop()

    assert list(complete(site, plain, [QUESTION, *COMMON])) == [SECRET, *COMMON.values()]
    answer, *common = complete(site, private, [QUESTION, *COMMON])
    assert answer.split()[:2] != SECRET.split()[:2]
    assert common == list(COMMON.values()), "the model still learns what many patients share"
    assert site.exchange.receipt(private).epsilon <= 8
