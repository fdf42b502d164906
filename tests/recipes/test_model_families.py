"""Each family of the manual's table is trained, merged and asked, as the class that it declares."""

import contextlib
import io
import json
import shutil

import peft
import pytest
import torch
import transformers
from safetensors.torch import load_file, save_file

from fedtrain.cards import card_code
from fedtrain.contract import RECIPE_FILE, history
from fedtrain.files import hub_download
from fedtrain.hf.merge import merge
from fedtrain.recipes.sft import recipe
from generate.model_families import FAMILIES
from tests.support.recipes.families import save_family
from tests.support.recipes.prediction import publish
from tests.support.recipes.sft import Site
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough

BY_NAME = {family.name: family for family in FAMILIES}
ROWS = [pytest.param(f, marks=() if f.is_quick else for_release, id=f.name) for f in FAMILIES]
PROMPTS = ["w5 w6 w7 w8", "w9", "w10 w11"]
NEW_TOKENS = 6
BART = "facebook/bart-large-cnn"
NEWS = [
    "Doctor: How long have you had the cough? Patient: For three weeks, and it is worse at night.",
    "The hospital opened a new ward on Monday. It has forty beds and took two years to build.",
]


@pytest.fixture
def site(tmp_path, monkeypatch):
    return Site(tmp_path, monkeypatch)


@torch.no_grad()
def compute_logits(model):
    ids = torch.tensor([[3, 5, 6, 2, 4]])
    decoder = {"decoder_input_ids": ids} if model.config.is_encoder_decoder else {}
    return model.eval()(input_ids=ids, **decoder).logits


def list_weights(folder):
    names = load_file(folder / "model.safetensors")
    return {name for name in names if not name.endswith(("_scale_inv", ".activation_scale"))}


def run_card(folder, prompt):
    """What the code of the export's card prints for a prompt."""
    code = card_code.choose_code(folder).replace('"."', repr(str(folder)))
    # Random weights would answer otherwise in the bfloat16 of their files.
    code = code.replace("=adapter.revision", "=adapter.revision, dtype='float32'")
    code = code.replace("Your question", prompt).replace("Your text", prompt)
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        exec(code, {})
    return printed.getvalue().strip()


@pytest.mark.parametrize("family", ROWS)
def test_the_adapter_the_merged_model_and_predict_agree(site, tmp_path, predict, family):
    save_family(family, site.base)
    publish(site, "--lora", f"--max-new-tokens={NEW_TOKENS}")
    site.run(task := site.task(steps=2))
    update = load_file(site.exchange.root / task.output / "update.safetensors")
    unused = [name for name, one in update.items() if "lora_B" in name and not one.any()]
    assert not unused, "every adapted layer learns"

    model, merged = site.exchange.root / site.exchange.model.path, tmp_path / "merged"
    merge(model, merged, base=str(site.base))
    shutil.copy(site.out / RECIPE_FILE, merged)
    declared = getattr(transformers, family.architecture)
    assert json.loads((merged / "config.json").read_text())["architectures"] == [declared.__name__]
    names = (list_weights(folder) for folder in (site.base, merged))
    assert family.vision is None or next(names) == next(names), "the vision tower is kept"

    base = declared.from_pretrained(site.base, dtype=torch.float32).float()
    before = compute_logits(base)
    after = compute_logits(peft.PeftModel.from_pretrained(base, site.out))
    assert (after - before).norm() > 0.05 * before.norm()
    whole = compute_logits(declared.from_pretrained(merged))
    torch.testing.assert_close(whole, after, atol=1e-3, rtol=1e-3)

    file = tmp_path / "new.jsonl"
    file.write_text("".join(json.dumps({"prompt": prompt}) + "\n" for prompt in PROMPTS))
    expected = [run_card(merged, prompt) for prompt in PROMPTS]
    assert any(expected)
    tokenizer = transformers.AutoTokenizer.from_pretrained(merged)
    assert "w5 w6" in tokenizer.decode(tokenizer.encode("w5 w6")), "the prompts reach the model"
    assert run_card(site.out, PROMPTS[0]) == expected[0]
    for folder in (site.out, merged):
        lines = predict(folder, file).out.split("\n")[:-1]
        assert [json.loads(line)["prediction"] for line in lines] == expected


@pytest.mark.parametrize("reading", [2, 3], ids=["began earlier", "continues an earlier one"])
@pytest.mark.parametrize("tokens", [NEW_TOKENS, pytest.param(None, marks=for_release)])
def test_a_model_that_was_trained_as_its_text_model_stays_one(
    site, tmp_path, predict, reading, tokens
):
    words = [f"--max-new-tokens={tokens}"] if tokens else []
    save_family(BY_NAME["Qwen3.5"], site.base)
    with site.patch.context() as patch:
        patch.setattr(history, "READING", reading)
        patch.setattr(recipe, "choose_class", lambda *_: transformers.AutoModelForCausalLM)
        publish(site, "--lora", *words)
    site.run(task := site.task(steps=1))
    assert site.update(task).any()
    (file := tmp_path / "new.jsonl").write_text('{"prompt": "w5"}\n')
    limit = f"--max-new-tokens={tokens or 256}"  # the card's default
    answer = json.loads(predict(site.out, file, limit).out)["prediction"]
    assert answer
    assert answer == run_card(site.out, "w5")


def test_a_training_keeps_the_adapter_that_it_has_inside_mamba(site):
    save_family(BY_NAME["Granite 4"], site.base)
    with site.patch.context() as patch:  # as before 0.5.0
        patch.setattr("fedtrain.recipes.training.lora._find_unfit", lambda _: set())
        site.begin("--lora", "--lora-layers=2")
    site.run(task := site.task(steps=1))
    update = load_file(site.exchange.root / task.output / "update.safetensors")
    assert any("mamba.out_proj" in name for name in update)


def test_a_bart_that_prefers_its_first_token_still_answers(site, tmp_path, predict):
    save_family(BY_NAME["BART"], site.base)
    tensors = load_file(site.base / "model.safetensors")
    tensors["final_logits_bias"][0, [1, 6]] = torch.tensor([90.0, 50.0])
    save_file(tensors, site.base / "model.safetensors", {"format": "pt"})
    (file := tmp_path / "new.jsonl").write_text('{"prompt": "w5"}\n')
    flags = ("--text=prompt", "--max-length=32", "--max-new-tokens=3", "--system-prompt=")
    assert json.loads(predict(site.base, file, *flags).out)["prediction"] == "w6 w6 w6"


@for_release
def test_the_untuned_bart_large_cnn_answers_as_its_cards_code_does(tmp_path, predict):
    folder = tmp_path / "bart"
    hub_download.link_files(*hub_download.fetch(BART, None, None, early=False), folder)
    (folder / RECIPE_FILE).write_text(json.dumps({"arguments": ["--max-new-tokens=12"]}))
    if not (folder / "tokenizer_config.json").exists():  # as in any export
        (folder / "tokenizer_config.json").write_text("{}")
    (file := tmp_path / "new.jsonl").write_text(
        "".join(json.dumps({"prompt": t}) + "\n" for t in NEWS)
    )
    answers = [json.loads(line)["prediction"] for line in predict(folder, file).out.splitlines()]
    print(answers)
    assert all(answers)
    assert answers == [run_card(folder, text) for text in NEWS]
