"""SFT trains T5 and BART with the loss of Transformers, and exports the model that it trained."""

import json
from dataclasses import replace

import pytest
import torch
import transformers

from benchmarks.harness import older_transformers
from fedtrain.cards.card_code import choose_code
from fedtrain.contract import BASE_ENV, DATA_ENV, TRIAL_DATA_FILE, TRIAL_ENV
from fedtrain.errors import ContractError, DataError
from fedtrain.export import export
from fedtrain.hf.merge import merge
from fedtrain.privacy.accounting import CLIP
from fedtrain.recipes.data import DataOptions, prepare
from fedtrain.recipes.sft import recipe
from fedtrain.recipes.sft.pieces import plan_pieces
from fedtrain.recipes.sft.questions import is_cut
from fedtrain.recipes.training.batches import pad_records
from fedtrain.recipes.training.micro_batches import MicroBatches
from fedtrain.recipes.training.runner import ModelRunner
from tests.support.privacy.hospital import BUDGET
from tests.support.privacy.language import BATCH, ODD, ORDINARY, watch_steps
from tests.support.recipes.encoder_decoder import KINDS, save_base
from tests.support.recipes.parts import an_sft_encoder, build_recipe
from tests.support.recipes.sft import FILES, Site, distance, write_script
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough

PAIRS = [("w5 w6 w7 w8 w9 w10", "w20"), ("w11 w12", "w21 w22"), ("w13", "w23 w24 " * 5)]
ROWS = [{"prompt": prompt, "completion": answer} for prompt, answer in PAIRS]
AUTO = transformers.AutoModelForSeq2SeqLM


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    save_base("flan", site.base)
    write(site, ROWS, "test.jsonl")
    yield site
    site.exchange.stop()


def write(site, rows, name="train.jsonl"):
    (site.data / name).write_text("".join(json.dumps(row) + "\n" for row in rows))


def compute_loss(model, folder, pairs=PAIRS, **options):
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    prompts, answers = map(list, zip(*pairs, strict=True))
    batch = tokenizer(prompts, text_target=answers, padding=True, return_tensors="pt", **options)
    batch["labels"][batch["labels"] == tokenizer.pad_token_id] = -100
    return model(**batch).loss


def evaluate(site, **parameters):
    site.run(task := site.exchange.evaluate(parameters=parameters))
    return site.exchange.receipt(task).metrics["loss"]


def load_recipe(site):
    return build_recipe(recipe.SFT, site.base, *FILES)


@pytest.mark.parametrize("kind", KINDS)
def test_the_loss_and_its_gradients_are_those_of_transformers(site, kind):
    save_base(kind, site.base)
    runner = ModelRunner(sft := load_recipe(site), micro_batch_size=2)
    weights = [one for one in sft.model.parameters() if one.requires_grad]
    expected = compute_loss(sft.model, site.base)
    gradients = torch.autograd.grad(expected, weights)
    batch = pad_records(sft.tokenizer(prompt, text_target=answer) for prompt, answer in PAIRS)
    for pieces in (None, replace(plan_pieces(sft.model, sft.objective._head), tokens=3)):
        sft.objective._pieces = pieces
        losses = (runner.sum_losses(sft.model, part) for part in runner.split(batch, training=True))
        loss = sum(losses) / sft.objective.count_targets(batch).sum()
        torch.testing.assert_close(loss, expected)
        torch.testing.assert_close(torch.autograd.grad(loss, weights), gradients)


def test_a_pass_is_limited_by_its_answers_and_no_wider_than_they_are(site):
    batches = MicroBatches(load_recipe(site), torch.device("cpu"), None)
    batches.tokens, lengths = 40, [(9, 2), (8, 3), (3, 20), (3, 20), (2, 50)]
    batch = pad_records({"input_ids": [5] * a, "labels": [6] * b} for a, b in lengths)
    assert [part["labels"].shape for part in batches.split(batch)] == [(2, 3), (2, 20), (1, 50)]


def export_both_ways(site, folder, kind, lora, **parameters):
    """The reported loss of an initial model whose adapter is not zero, and its two exports."""
    save_base(kind, site.base)
    add = recipe.add_lora
    site.patch.setattr(recipe, "add_lora", lambda *a, **k: add(*a, **k, init_lora_weights=False))
    create = site.exchange.init
    site.patch.setattr(site.exchange, "init", lambda: replace(create(), parameters=parameters))
    site.begin(*["--lora"] * lora)
    model, plain, merged = site.exchange.root / "global/0/1", folder / "plain", folder / "merged"
    export(model, plain, base=str(site.base))
    merge(model, merged, base=str(site.base))
    return evaluate(site, **parameters), plain, merged


@pytest.mark.release
@pytest.mark.parametrize("lora", [False, True], ids=["all", "lora"])
@pytest.mark.parametrize("kind", ["flan", "bart"])
def test_the_cards_code_opens_a_model_with_the_reported_loss(site, tmp_path, kind, lora):
    loss, *folders = export_both_ways(site, tmp_path, kind, lora)
    for folder in folders:
        site.patch.chdir(folder)
        exec(choose_code(folder), names := {})
        assert compute_loss(names["model"], folder).item() == pytest.approx(loss, rel=1e-4)
        assert len(names["output"]) > 1
    config = json.loads((folders[lora] / "config.json").read_text())
    assert config["tie_word_embeddings"] == (kind == "bart")


@for_release
@pytest.mark.filterwarnings("ignore:.*(tie_word_embeddings|save_embedding_layers)")
def test_transformers_4_computes_the_reported_loss(tmp_path):
    cases = [(kind, lora, {}) for kind in KINDS for lora in (False, True)]
    cases.append(("t5", True, {"targetModules": ["lm_head"]}))
    expected = {}
    for at, (kind, lora, more) in enumerate(cases):
        (folder := tmp_path / f"{at}-{kind}").mkdir()
        with pytest.MonkeyPatch.context() as patch:
            write(site := Site(folder, patch), ROWS, "test.jsonl")
            loss, *exports = export_both_ways(site, folder, kind, lora, **more)
            site.exchange.stop()
        expected |= {str(one): loss for one in exports[lora:]}
    now = {one: compute_loss(AUTO.from_pretrained(one), one).item() for one in expected}
    assert now == pytest.approx(expected, rel=1e-4)
    older = older_transformers.install(tmp_path / "older")
    found = older_transformers.measure_losses(older, list(expected), PAIRS, max_length=64)
    assert found == pytest.approx(expected, rel=1e-4)


def test_the_system_prompt_comes_first_and_a_long_prompt_loses_its_end(site):
    write(site, ROWS[:2], "test.jsonl")
    site.begin("--system-prompt=w30")
    pairs = [(f"w30\n{prompt}", answer) for prompt, answer in PAIRS[:2]]
    model = AUTO.from_pretrained(site.base)
    expected = compute_loss(model, site.base, pairs, truncation=True, max_length=6)
    assert evaluate(site, maxLength=6) == pytest.approx(expected.item(), rel=1e-5)


def test_a_long_prompt_and_a_long_answer_do_not_affect_each_other(site):
    tokenizer = transformers.AutoTokenizer.from_pretrained(site.base)
    options, prompt = DataOptions(files=("train.jsonl",), max_length=8), "w5 " * 20 + "w6"
    write(site, [{"prompt": prompt, "completion": "w7 " * length} for length in (1, 20)])
    for shorten in (False, True):
        encoder = an_sft_encoder(tokenizer, options, shorten_prompts=shorten, separate_answers=True)
        (short, long), _ = prepare(site.data, options, encoder, site.base / "cache")
        assert short["input_ids"][-2:] == long["input_ids"][-2:] == [6 if shorten else 5, 2]
        assert (is_cut(short), is_cut(long), long["labels"]) == (False, True, [7] * 8)


def test_a_trial_shows_the_prompt_and_the_answer(site):
    write(site, ROWS[1:])
    site.begin()
    site.patch.setenv(TRIAL_ENV, "1")
    task = site.task()
    notes = (site.exchange.root / task.output).with_name(TRIAL_DATA_FILE)
    notes.parent.mkdir(parents=True)
    site.run(task)
    assert "  w11 w12 </s>\n  [[w21 w22 </s>]]" in notes.read_text()


def test_a_participants_tokens_are_those_of_prompts_and_answers(site, capfd):
    write(site, [{"prompt": "w5 w6 w7 µ", "completion": "w8"}])
    site.begin()
    site.run(task := site.task())
    assert site.exchange.receipt(task).samples == 5 + 2
    assert "the record has text in its prompt that the tokenizer" in "".join(capfd.readouterr())


TWO_ANSWERS = [{"role": role, "content": "w5"} for role in ["user", "assistant"] * 2]
UNUSABLE = {
    "part of the answer": {"prompt": "w5", "completion": "w6 {"},
    "most of the prompt": {"prompt": "w5 头痛怎么办", "completion": "w6"},
    "one answer": {"prompt": TWO_ANSWERS[:1], "completion": TWO_ANSWERS[1:]},
}


@pytest.mark.parametrize(("cause", "row"), [*UNUSABLE.items(), ("completion", {"text": "w5"})])
def test_records_that_the_model_cannot_learn_are_refused(site, cause, row):
    write(site, [row] * 3)
    site.begin()
    with pytest.raises(DataError, match=cause):
        site.run(site.task())


@pytest.mark.promise
@pytest.mark.parametrize("lora", [False, pytest.param(True, marks=for_release)])
def test_with_a_budget_no_record_fails_the_task_or_exceeds_the_clipping_norm(site, capfd, lora):
    site.patch.setattr("fedtrain.privacy.budget.draw_noise", lambda _: 4.0)
    site.begin("--column=patient=id", *["--lora"] * lora)
    unusable, sums = [row | {"id": "x"} for row in UNUSABLE.values()] * 20, []
    for attempt, rows in enumerate([ORDINARY, ORDINARY + unusable + ODD], 1):
        write(site, rows)
        task = site.task(1, attempt, batchSize=BATCH, steps=1, loraAlpha=160)
        with watch_steps(site.patch) as steps:
            site.run(replace(task, budget=BUDGET, unit="Samples"))
        sums.append(steps[0][0])
    assert (sums[1] - sums[0]).norm() == pytest.approx(CLIP, rel=1e-4)
    assert "tokenizer" not in "".join(capfd.readouterr())


@pytest.mark.parametrize(
    ("config", "words", "parameters", "named"),
    [
        ({}, (), {"packing": True}, "packing"),
        ({}, ("--column=text=note",), {}, r"columns\.text"),
        ({}, ('--templates={"text":"{note}"}',), {}, r"templates\.text"),
        ({"model_type": "mbart"}, (), {}, "mbart"),
        ({"decoder_start_token_id": None}, (), {}, "decoder_start_token_id"),
    ],
)
def test_what_cannot_work_is_refused_before_any_record(site, config, words, parameters, named):
    file = site.base / "config.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | config))
    with pytest.raises(ContractError, match=named):
        site.run(replace(site.exchange.init(), parameters=parameters), words=words)


@pytest.mark.parametrize("lora", [False, True], ids=["all", "lora"])
def test_a_training_that_began_without_the_encoder_does_not_continue(site, lora):
    save_base("bart", site.base)
    with site.patch.context() as patch:  # as up to version 0.3.0
        patch.setattr(recipe, "check_encoder_decoder", lambda *_: None)
        patch.setattr(recipe, "choose_class", lambda *_: transformers.AutoModelForCausalLM)
        site.begin(*["--lora"] * lora)
    with pytest.raises(ContractError, match=r"without its encoder.*new training"):
        site.run(site.task())


@for_release
@pytest.mark.processes
@pytest.mark.parametrize(
    ("kind", "fsdp", "lora"), [("flan", True, False), ("bart", True, True), ("t5", False, False)]
)
def test_two_ranks_make_the_update_of_one(site, kind, fsdp, lora):
    save_base(kind, site.base)
    site.begin("--micro-batch-size=1", *["--lora"] * lora)
    site.run(one := site.task(epochs=2))  # In two of the steps, one rank has no record.
    two = site.task(1, 2, epochs=2, fsdp=fsdp, gradientCheckpointing=True)
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    ended = site.exchange.run(write_script(site), two, processes=2, arguments=site.words, env=env)
    assert ended.code == 0, ended.log
    assert distance(site.update(two), site.update(one)) < 1e-3
