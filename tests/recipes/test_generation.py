"""SFT generates what Transformers would, scores it as text, and shows it only to the owner."""

import json
from dataclasses import replace

import pytest
import torch
import transformers

from fedtrain import contract
from fedtrain.contract import BASE_ENV, DATA_ENV, TEST_CHECKSUM, Role, select_scores
from fedtrain.errors import ContractError
from fedtrain.recipes.sft import cpu_cache, scorer
from fedtrain.recipes.sft.generation import Generator
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.sft.template import Frame
from tests.support.privacy.hospital import BUDGET
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.sft import SIZES, Site, a_tokenizer, write_script
from tests.support.text_scores import count_pairs
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough

LIMIT = 6
GENERATE = f"--max-new-tokens={LIMIT}"
STOPS = [2, 5, 9, 13, 17, 30]
ROWS = [
    {"prompt": f"w{5 + n} " * (1 + n % 4) + "w20", "completion": f"w21 w{9 + n} w{25 - n}"}
    for n in range(7)
]


def build_model(kind, **options):
    """A model with so many stop tokens that its answers have different lengths."""
    if kind in ("t5", "bart"):
        torch.manual_seed(1)
        sizes = {
            "t5": {"d_kv": 8, "d_ff": 16, "num_layers": 1, "initializer_factor": 4.0},
            "bart": {"encoder_layers": 1, "decoder_layers": 1, "init_std": 0.7},
        }
        tokens = {"vocab_size": 32, "decoder_start_token_id": 0, "forced_eos_token_id": None}
        config = transformers.AutoConfig.for_model(kind, d_model=16, **tokens, **sizes[kind])
        model = transformers.AutoModelForSeq2SeqLM.from_config(config)
    else:
        torch.manual_seed(0)
        options = SIZES | {"initializer_range": 0.3, "tie_word_embeddings": False} | options
        config = transformers.AutoConfig.for_model(kind, **options)
        model = transformers.AutoModelForCausalLM.from_config(config)
    model.generation_config.eos_token_id = STOPS
    return model.eval()


def generate_alone(model, prompt, limit=LIMIT):
    ids = torch.tensor([prompt])
    (found,) = model.generate(ids, attention_mask=torch.ones_like(ids), max_new_tokens=limit)
    new = found[1 if model.config.is_encoder_decoder else len(prompt) :]
    return [token for token in new.tolist() if token not in STOPS]


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    build_model("llama").save_pretrained(site.base)
    write_tests(site, ROWS)
    yield site
    site.exchange.stop()


def write_tests(site, rows):
    (site.data / "test.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))


def evaluate(site, number, *words, **parameters):
    site.run(task := site.exchange.evaluate(round=number, parameters=parameters), words=words)
    return site.exchange.receipt(task)


def read_answers(site, model, label):
    (file,) = site.federation.scratch.glob(f"*/north/answers/{model}.txt")
    lines = file.read_text().splitlines()
    return [line.partition("| ")[2] for line in lines if line.startswith(label)]


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        *((kind, {}) for kind in ("llama", "t5", "bart", "bloom", "mamba", "openai-gpt")),
        ("gemma2", {"sliding_window": 3}),
        ("lfm2", {"layer_types": ["conv", "full_attention"], "num_hidden_layers": 2}),
        ("gpt2", {"n_positions": 10}),
    ],
)
def test_a_batch_gives_the_answers_of_one_prompt_at_a_time(kind, options):
    model, context = build_model(kind, **options), options.get("n_positions", 99)
    prompts = [torch.randint(3, 32, (1 + n % 9,)).tolist() for n in range(14)]
    expected = [generate_alone(model, one, min(LIMIT, context - len(one))) for one in prompts]
    assert len(set(map(len, expected))) > 1
    model.generation_config.update(do_sample=True, repetition_penalty=9.0, min_new_tokens=4)
    for widens in (False, True):
        generator = Generator(model, LIMIT, stops_early=True, may_widen=widens)
        assert generator.generate(prompts, tokens=100) == expected
    for prompt, answer in zip(prompts, expected, strict=True):
        is_full = len(answer) == min(LIMIT, context - len(prompt))
        assert generator.has_reached_limit(prompt, answer) == is_full


@pytest.mark.parametrize(("heads", "sizes"), [(1, [40]), (512, [26, 14]), (4096, [13, 13, 13, 1])])
def test_a_cpu_widens_its_batches_as_far_as_the_cache_fits(heads, sizes):
    """512 heads of 8 values need 64 KiB for a token. No batch is narrower than without widening."""
    model, prompts = build_model("llama"), {at: [4] * 15 for at in range(40)}
    model.config.update({"num_hidden_layers": 2, "head_dim": 8, "num_key_value_heads": heads})
    model.config.max_position_embeddings = 1024
    generator = Generator(model, 300, stops_early=True, may_widen=True)
    assert list(map(len, generator._plan_batches(prompts, 4096, None))) == sizes


def test_a_cache_that_grows_in_place_gives_the_same_answers_beyond_its_spare_room():
    model = build_model("llama", max_position_embeddings=128)
    model.generation_config.eos_token_id = [13]
    prompts = [[4 + n] * (1 + n % 3) + [20] for n in range(9)]
    plain, wide = (
        Generator(model, 70, stops_early=True, may_widen=widens).generate(prompts)
        for widens in (False, True)
    )
    assert wide == plain
    assert min(map(len, plain)) < 32 < max(map(len, plain))


def test_short_prompts_are_not_padded_to_the_length_of_a_very_long_one():
    model, shapes = build_model("llama"), []
    model.register_forward_pre_hook(
        lambda _, __, inputs: shapes.append(inputs["input_ids"].shape), with_kwargs=True
    )
    Generator(model, 1, stops_early=True).generate([[5] * 2, [6] * 30, [7] * 3, [8] * 3])
    assert shapes == [(1, 30), (3, 3)]


def test_answers_are_scored_against_the_text_of_the_file(site):
    # The tokenizer has no Chinese, and maxLength cuts this answer.
    write_tests(site, rows := [*ROWS, {"prompt": "w7", "completion": "头痛" + " w8" * 20}])
    site.begin("--lora")
    plain, found = evaluate(site, 0, maxLength=16), evaluate(site, 1, GENERATE, maxLength=16)
    model, tokenizer, pairs = build_model("llama"), a_tokenizer(), []
    for row in rows:
        ids = generate_alone(model, tokenizer.encode(f"w3 {row['prompt']} w2 w4"))
        pairs.append((tokenizer.decode(ids, skip_special_tokens=True), row["completion"]))
    before, scores = select_scores(plain.metrics), select_scores(found.metrics)
    assert before.keys() == {"loss", "perplexity", "accuracy"}
    assert scores == pytest.approx(count_pairs(pairs).compute_scores() | before)
    assert found.metrics["rouge1"] > 0
    (file,) = site.exchange.root.rglob("*counts.json")
    counts = contract.decode_counts(file.read_text(), contract.TEXT_COUNTS_FILE)["metrics"]
    assert (counts.compute_scores(), counts.records) == (scores, len(rows))


def test_a_conversation_asks_for_its_last_answer_that_fits(site):
    said = zip(["user", "assistant"] * 3, ["w6", "w7", "w8", "w9", "w10 " * 9, "w11"], strict=True)
    write_tests(site, [{"messages": [{"role": role, "content": text} for role, text in said]}])
    site.begin(GENERATE)
    evaluate(site, 0, maxLength=16)
    evaluate(site, 1)
    assert read_answers(site, "initial", "prompt") == ["w3 w6 w2 w4 w7 w2 w3 w8 w2 w4"]
    assert read_answers(site, "initial", "expected") == ["w9"]
    assert read_answers(site, "together", "expected") == ["w11"]


def test_a_process_chooses_its_test_records_once(site):
    site.begin("--max-test-records=3")
    select, calls = scorer.select_answers, []
    site.patch.setattr(scorer, "select_answers", lambda *args: calls.append(args) or select(*args))
    tasks = [site.exchange.evaluate(round=number) for number in (0, 1)]
    site.run(*tasks)
    assert [site.exchange.receipt(task).samples for task in tasks] == [3, 3]
    assert len(calls) == 1


@pytest.mark.parametrize("words", [(), (GENERATE,)])
def test_another_prompt_or_template_is_scored_on_the_same_records(site, words):
    site.begin(*words)
    variants = [(), ("--system-prompt=w7 w8",), ('--templates={"prompt":"w9 {prompt}"}',)]
    checksums, samples = set(), set()
    for number, variant in enumerate(variants, 1):
        checksums.add(
            evaluate(site, number, "--max-test-records=3", *variant).metrics[TEST_CHECKSUM]
        )
        if words:
            samples.add(tuple(read_answers(site, "together", "expected")))
    assert len(checksums) == 1 >= len(samples)
    assert evaluate(site, 4, "--max-test-records=4").metrics[TEST_CHECKSUM] not in checksums


@pytest.mark.promise
def test_the_checksum_cannot_confirm_a_guess_of_the_answers(site):
    site.begin()
    first = evaluate(site, 0).metrics[TEST_CHECKSUM]
    write_tests(site, [row | {"prompt": "w5"} for row in ROWS])
    assert evaluate(site, 1).metrics[TEST_CHECKSUM] != first


@pytest.mark.promise
def test_answers_in_json_get_scores_that_name_no_field(site, capfd):
    rows = [row | {"completion": {"diagnosis": n}} for n, row in enumerate(ROWS)]
    write_tests(site, rows)
    site.begin(GENERATE)
    evaluate(site, 0)
    metrics = evaluate(site, 1).metrics
    assert [metrics[name] for name in contract.JSON_METRICS] == [0, 0, 0]
    published = [file for file in (site.exchange.root / "updates").rglob("*") if file.is_file()]
    assert "diagnosis" not in "".join([*capfd.readouterr(), *(f.read_text() for f in published)])
    write_tests(site, [*rows, ROWS[0]])
    assert evaluate(site, 2).metrics.keys().isdisjoint(contract.JSON_METRICS)


@pytest.mark.promise
def test_with_a_budget_the_paired_figures_stay_at_the_participant(site):
    site.begin("--lora", "--one-record-per-patient", GENERATE)
    for number in (0, 1):
        site.run(task := site.exchange.evaluate(round=number, budget=BUDGET))
        assert site.exchange.receipt(task) == contract.build_acknowledgement(task)
    (file,) = site.federation.scratch.rglob("evaluations.jsonl")
    kept = json.loads(file.read_text().splitlines()[-1])["metrics"]
    assert kept.keys() >= {contract.SHARED_LEAD_ERROR, "only_initial_right", TEST_CHECKSUM}


def test_all_metrics_cover_the_reported_records_whatever_their_order(site):
    site.begin(GENERATE)
    first = evaluate(site, 0, "--max-test-records=3")
    chosen = read_answers(site, "initial", "expected")
    write_tests(site, ROWS[::-1])
    backward = evaluate(site, 1, "--max-test-records=3")
    write_tests(site, [row for row in ROWS if row["completion"] in chosen])
    (site.data / "plain.jsonl").write_text('{"text": "w5 w6"}')
    for other in (backward, evaluate(site, 2, "--test-files=plain.jsonl")):
        assert other.samples == 3
        assert select_scores(other.metrics) == pytest.approx(select_scores(first.metrics), rel=1e-5)
    write_tests(site, [{"text": "w5 w6"}])
    with pytest.raises(ContractError, match=r"remove recipe\.maxNewTokens"):
        evaluate(site, 3)


@pytest.mark.promise
@pytest.mark.parametrize("budget", [None, BUDGET])
def test_only_the_owners_folder_has_the_answers(site, capfd, budget):
    write_tests(site, [{"prompt": "w11 w12", "completion": "Erika\r=1+1\t=2\x1b[2J\u202e"}])
    site.begin("--lora", "--one-record-per-patient", GENERATE)
    site.run(task := site.exchange.evaluate(budget=budget))
    assert read_answers(site, "initial", "expected") == ["Erika", r"=1+1\t=2\x1b[2J\u202e"]
    (answer,) = read_answers(site, "initial", "answer")
    published = [file for file in (site.exchange.root / "updates").rglob("*") if file.is_file()]
    seen = "".join([*capfd.readouterr(), *(file.read_text() for file in published)])
    assert [text for text in ("Erika", "w11 w12", answer) if text in seen] == []
    counts = set() if budget else {contract.TEXT_COUNTS_FILE}
    assert {file.name for file in published} == {"receipt.json", *counts}
    assert ("chrf" in site.exchange.receipt(task).metrics) == ("chrf" in seen) == (budget is None)
    if budget:
        assert "chrf" in next(site.federation.scratch.rglob("evaluations.jsonl")).read_text()


def test_each_model_of_a_resident_pod_has_its_own_answers(site):
    site.begin(GENERATE)
    tasks = [
        replace(site.task(steps=9), role=role, output=contract.output_folder(role, "north", 1, 1))
        for role in (Role.ALONE, Role.PERSONALIZE)
    ]
    site.run(site.exchange.evaluate(), shared := site.exchange.evaluate(round=1), *tasks)
    for model, task in zip(("alone", "adapted"), tasks, strict=True):
        texts = (read_answers(site, model, label) for label in ("answer", "expected"))
        scores = count_pairs(list(zip(*texts, strict=True))).compute_scores()
        assert site.exchange.receipt(task).metrics["chrf"] == scores["chrf"]
        own, rival = site.exchange.receipt(task).metrics, site.exchange.receipt(shared).metrics
        assert own[contract.SHARED_LEAD] == pytest.approx(rival["rougeL"] - own["rougeL"])
        assert own[contract.SHARED_LEAD_ERROR] > 0
        assert contract.ONLY_RIVAL_RIGHT[model] in own
        assert read_answers(site, model, "answer") != read_answers(site, "initial", "answer")


@pytest.mark.parametrize(
    ("cue", "lead", "text", "reply"),
    [
        ("", "", "<think>Hm</think>Yes", "Yes"),
        ("", "", "<think>Hm", ""),
        ("<think>", "</think>", "Hm</think>Yes", "Yes"),
        ("<think>", "</think>", "Hm", ""),
        ("", "<|channel|>final<|message|>", "<|channel|>final<|message|>Yes", "Yes"),
    ],
)
def test_thoughts_are_not_scored(cue, lead, text, reply):
    frame = Frame(cue=cue, lead=lead)
    assert frame.find_reply(text, is_generated=True) == reply
    assert (frame.is_marker("</think>"), frame.is_marker("<unk>")) == (True, False)
    assert frame.find_reply("Yes", is_generated=False) == "Yes"


@for_release
@pytest.mark.processes
@pytest.mark.parametrize("lora", [False, True], ids=["all", "lora"])
@pytest.mark.parametrize("fsdp", [False, True], ids=["ddp", "fsdp"])
@pytest.mark.parametrize("kind", ["llama", "t5"])
def test_two_ranks_report_what_one_does(site, kind, fsdp, lora):
    build_model(kind).save_pretrained(site.base)
    # One rank has two batches, and the other only one.
    site.begin(GENERATE, "--micro-batch-size=3", *["--lora"] * lora)
    one, task = evaluate(site, 0), site.exchange.evaluate(round=1, parameters={"fsdp": fsdp})
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    env[contract.SCRATCH_ENV] = str(site.federation.scratch)
    ended = site.exchange.run(write_script(site), task, processes=2, arguments=site.words, env=env)
    assert ended.code == 0, ended.log
    assert one.metrics["chrf"] > 0
    two = site.exchange.receipt(task).metrics
    assert select_scores(two) == pytest.approx(select_scores(one.metrics), rel=1e-4)
    assert two[TEST_CHECKSUM] == one.metrics[TEST_CHECKSUM]
    # The same model has no lead on any record, unless the ranks mix up their order.
    assert two[contract.SHARED_LEAD_ERROR] == 0


@pytest.mark.promise
def test_with_a_budget_the_weights_do_not_decide_how_long_generating_takes(site, monkeypatch):
    model, prompts, rows = build_model("llama"), [[n, n + 1] for n in range(5, 25)], []
    expected = Generator(model, LIMIT, stops_early=True).generate(prompts)
    assert len({len(answer) for answer in expected}) > 1
    site.begin("--lora", "--one-record-per-patient", GENERATE)
    monkeypatch.setenv(
        contract.TASK_ENV, contract.encode_task(site.exchange.evaluate(budget=BUDGET))
    )
    model.register_forward_hook(lambda _, __, output: rows.append(len(output.logits)))
    recipe = build_recipe(SFT, site.base, f"--max-new-tokens={LIMIT}")
    recipe.model = model
    assert recipe.scorer._generator.generate(prompts) == expected
    assert rows == [len(prompts)] * LIMIT


def test_layers_of_different_shapes_each_count_for_the_size_of_the_cache():
    config = transformers.Gemma4TextConfig(
        num_hidden_layers=2,
        layer_types=["sliding_attention", "full_attention"],
        head_dim=8,
        num_key_value_heads=4,
        attention_k_eq_v=True,
        global_head_dim=16,
        num_global_key_value_heads=1,
    )
    assert cpu_cache.count_token_bytes(config) == 2 * (4 * 8 + 1 * 16) * 4
