"""`fedtrain.hf` trains a Trainer or TRL's SFTTrainer within a privacy budget, or says why not."""

import json
import logging
import re
import subprocess
import sys
from dataclasses import replace

import datasets
import peft
import pytest
import torch
import transformers
import trl

from fedtrain import Round, hf, launch
from fedtrain.contract import MESSAGE_ENV
from fedtrain.errors import ContractError
from fedtrain.hf import private_training
from fedtrain.hf.private_checks import check_trainer
from fedtrain.privacy import budget
from fedtrain.privacy.accounting import CLIP
from tests.support.privacy.language import (
    BATCH,
    DRAWN,
    ODD,
    ORDINARY,
    PATIENTS,
    run_on_two_ranks,
    watch_steps,
)
from tests.support.recipes.sft import a_model, a_tokenizer

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.filterwarnings("ignore"),  # of TRL and PEFT
    pytest.mark.promise,
]

LORA = {"r": 2, "lora_alpha": 80, "target_modules": "all-linear", "task_type": "CAUSAL_LM"}


def an_adapter():
    return peft.get_peft_model(a_model(), peft.LoraConfig(**LORA))


def tokenize(rows):
    tokenizer = a_tokenizer()
    tokens = tokenizer([row["prompt"] + row["completion"] for row in rows])["input_ids"]
    pairs = zip(rows, tokens, strict=True)
    return [{"id": row["id"], "input_ids": ids, "labels": ids} for row, ids in pairs]


class Script:
    """A script of participant north, which builds its trainer anew for each task."""

    def __init__(self, hospital, folder, patch):
        self.hospital, self.patch = hospital, patch
        self.exchange = hospital.federation.exchange
        self.arguments = {"output_dir": str(folder), "max_steps": 1, "learning_rate": 0.01}
        self.arguments |= {"per_device_train_batch_size": 5, "gradient_accumulation_steps": 4}
        self.arguments |= {"save_strategy": "no", "use_cpu": True, "bf16": False}

    def plain(self, rows=ORDINARY, kind=transformers.Trainer, **options):
        args = transformers.TrainingArguments(**self.arguments | options)
        data = tokenize(rows)
        return kind(an_adapter(), args, train_dataset=data, eval_dataset=data[:1])

    def sft(self, rows=ORDINARY, **options):
        args = trl.SFTConfig(**self.arguments | options)
        data = datasets.Dataset.from_list(rows)
        return trl.SFTTrainer(
            an_adapter(), args, train_dataset=data, processing_class=a_tokenizer()
        )

    def run(self, trainer, number=1, attempt=1, train=hf.train_each_round, **given):
        task = self.exchange.train(round=number, attempt=attempt, budget=self.hospital.budget)
        self.hospital.federation.perform(task)
        train(trainer, **{"patients": "id"} | given)

    def measure(self, trainer, attempt, **given):
        """The sum of the clipped gradients in the first step."""
        with watch_steps(self.patch) as steps:
            self.run(trainer, 1, attempt, **given)
        return steps[0][0]

    def read_scratch(self, name):
        (file,) = self.hospital.federation.scratch.rglob(name)
        return [json.loads(line) for line in file.read_text().splitlines()]


@pytest.fixture
def script(hospital_with, tmp_path, monkeypatch):
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")
    monkeypatch.setattr(trl.SFTTrainer, "_send_telemetry", lambda _: None, raising=False)
    return Script(hospital_with(an_adapter()), tmp_path, monkeypatch)


def clip_and_add(records):
    """The naive twin of a private step without noise; also returns the mean loss."""
    model, total, losses = an_adapter(), 0, []
    trained = [one for one in model.parameters() if one.requires_grad]
    for record in records:
        loss = model(
            **{name: torch.tensor([record[name]]) for name in ("input_ids", "labels")}
        ).loss
        gradient = torch.cat([part.flatten() for part in torch.autograd.grad(loss, trained)])
        total += gradient / max(1, gradient.norm() / CLIP)
        losses.append(loss.item())
    return total, sum(losses) / len(losses)


@pytest.mark.parametrize("kind", ["plain", "sft"])
def test_a_patient_with_many_records_moves_a_step_by_at_most_the_clipping_norm(script, kind):
    build = getattr(script, kind)
    trainer = build(gradient_checkpointing=True)
    without = script.measure(trainer, 1)
    assert trainer.model.get_base_model().model.layers[0].gradient_checkpointing
    expected, loss = clip_and_add(trainer.train_dataset[n] for n in range(DRAWN))
    torch.testing.assert_close(without, expected, atol=1e-4, rtol=1e-4)
    assert script.read_scratch("metrics.jsonl")[0]["metrics"]["loss"] == pytest.approx(loss, 1e-4)
    assert without.norm() > CLIP
    with_patient = script.measure(build(ORDINARY + ODD), 2)
    assert (with_patient - without).norm() == pytest.approx(CLIP, rel=1e-4)


@pytest.mark.parametrize(
    ("family", "odd_length", "options"),
    [
        ("big_bird", 11, {"block_size": 2, "num_random_blocks": 1, "max_position_embeddings": 32}),
        ("llama", 64, {"rope_parameters": {"rope_type": "dynamic", "factor": 4.0}}),
    ],
)
def test_a_model_that_adapts_to_a_length_forgets_it(
    hospital_with, tmp_path, monkeypatch, family, odd_length, options
):
    sizes = {"vocab_size": 99, "hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 2}
    sizes |= {"num_attention_heads": 1, "max_position_embeddings": 8, "initializer_range": 0.5}
    sizes |= {"hidden_dropout_prob": 0.0, "attention_probs_dropout_prob": 0.0}

    def build():
        torch.manual_seed(0)
        config = transformers.AutoConfig.for_model(family, **sizes | options)
        return transformers.AutoModelForSequenceClassification.from_config(config)

    script = Script(hospital_with(build()), tmp_path, monkeypatch)
    rows = [{"input_ids": torch.randint(3, 99, (32,)), "labels": n % 2} for n in range(PATIENTS)]
    odd = {"input_ids": torch.randint(3, 99, (odd_length,)), "labels": 0}
    args = transformers.TrainingArguments(**script.arguments)
    first, last = (
        script.measure(transformers.Trainer(build(), args, train_dataset=data), n, patients=None)
        for n, data in enumerate(([odd, *rows[1:], rows[0]], [*rows, odd]), 1)
    )
    torch.testing.assert_close(first, last)


def test_each_evaluation_of_a_resident_process_has_mixed_precision(script):
    trainer, is_mixed = script.plain(bf16=True), []
    head = trainer.model.get_output_embeddings()
    head.register_forward_hook(lambda *_: is_mixed.append(torch.is_autocast_enabled("cpu")))
    with script.hospital.reside("evaluate", "evaluate"):
        hf.train_each_round(trainer, patients="id")
    assert is_mixed == [True, True]


def test_no_round_follows_an_evaluation_that_changed_the_base_model(script):
    def rescale(model):
        model.get_input_embeddings().weight.div_(2)
        return {}

    with script.hospital.reside("evaluate", "train"), pytest.raises(ContractError) as raised:
        hf.train_each_round(script.plain(), evaluate=rescale, patients="id")
    assert raised.value.reason == "TrainedOutsideAdapter"
    assert "update.safetensors" not in script.hospital.sent()


def test_gradients_below_the_clipping_norm_are_not_scaled_by_other_patients(script):
    class Gentle(transformers.Trainer):
        def compute_loss(self, *given, **named):
            return 1e-3 * super().compute_loss(*given, **named)

    def measure(rows, attempt, **given):
        return script.measure(script.plain(rows, Gentle), attempt, **given)

    others, both = measure(ORDINARY, 1), measure(ORDINARY + ODD[:1], 2, patients=None)
    script.patch.setattr("tests.support.privacy.language.DRAWN", 0)
    alone = measure(ORDINARY + ODD, 3, patients=lambda data: [row["id"] for row in data])
    assert 0 < alone.norm() < CLIP / 2
    torch.testing.assert_close(both, others + alone)


@pytest.mark.processes
def test_the_bound_holds_for_an_sfttrainer_on_two_ranks(script, tmp_path):
    """Five patients leave one rank a pass that does not count, in which TRL gathers its metrics."""

    def measure(rows, attempt):
        trainer = script.sft(rows, gradient_accumulation_steps=2)
        assert trainer.args.world_size == 2
        return script.measure(trainer, attempt)

    without = run_on_two_ranks(lambda: measure(ORDINARY, 1), tmp_path / "without")
    with_patient = run_on_two_ranks(lambda: measure(ORDINARY + ODD, 2), tmp_path / "with")
    assert (with_patient - without).norm() == pytest.approx(CLIP, rel=1e-4)
    data = script.sft().train_dataset
    expected, loss = clip_and_add(data[n] for n in range(DRAWN))
    torch.testing.assert_close(without, expected, atol=1e-4, rtol=1e-4)
    assert script.read_scratch("metrics.jsonl")[0]["metrics"]["loss"] == pytest.approx(loss, 1e-4)


def test_two_runs_with_one_seed_get_other_dropout_masks(script):
    def measure(attempt, dropout):
        trainer = script.plain()
        for layer in trainer.model.modules():
            if hasattr(layer, "lora_dropout"):
                layer.lora_dropout["default"] = torch.nn.Dropout(dropout)
        return script.measure(trainer, attempt)

    assert torch.equal(measure(1, 0.0), measure(2, 0.0))
    assert (measure(3, 0.5) - measure(4, 0.5)).norm() > 0.01


def test_without_records_a_round_takes_its_steps_if_the_noisy_count_allows_it(script):
    script.patch.setattr(budget, "draw_noise", lambda _: float(PATIENTS))
    trainer = script.plain(max_steps=2)
    trainer.train_dataset = []
    script.run(trainer)
    assert script.hospital.receipt()["steps"] == 2
    assert all(delta.any() for delta in script.hospital.update().values())


def test_an_sfttrainer_follows_its_schedule_and_logs_only_to_the_scratch(script, capfd):
    trainer = script.sft(max_steps=4, warmup_steps=2, logging_steps=2, bf16=True)
    capfd.readouterr()
    with watch_steps(script.patch) as steps:
        script.run(trainer, 1)
        script.run(trainer, 2)
    assert [rate for _, rate in steps] == pytest.approx([0, 0.005, 0.01, 0.005] * 2)
    assert "loss" not in re.sub(r"/\S+", "", "".join(capfd.readouterr()))
    lines = script.read_scratch("trainer-log.jsonl")
    assert [(line["round"], line["step"]) for line in lines] == [(1, 2), (1, 4), (2, 2), (2, 4)]
    assert {"loss", "mean_token_accuracy", "num_tokens"} <= lines[0].keys()
    assert not script.hospital.receipt().get("metrics")
    assert [(line.steps, line.batch) for line in script.hospital.ledger.lines] == [(4, BATCH)] * 2


def test_one_schedule_can_span_all_rounds(script):
    with watch_steps(script.patch) as steps:
        script.run(script.plain(max_steps=6), 2, train=hf.train_across_rounds, every=2)
    assert [rate for _, rate in steps] == pytest.approx([0.04 / 6, 0.03 / 6])
    with pytest.raises(ContractError, match="max_steps=4"):
        script.run(script.plain(max_steps=4), 3, train=hf.train_across_rounds, every=2)


def test_an_interrupted_round_continues_its_schedule_and_its_losses(script):
    resume, backpropagate, passes = Round.resume, private_training._backpropagate, []

    def fail_once(*given):
        passes.append(given)
        if len(passes) == 2 * DRAWN + 2:
            raise MemoryError
        return backpropagate(*given)

    script.patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=1, **parts))
    script.patch.setattr(private_training, "_backpropagate", fail_once)
    with watch_steps(script.patch) as steps:
        with pytest.raises(MemoryError):
            script.run(script.plain(max_steps=4), 1, 1)
        script.run(script.plain(max_steps=4), 1, 2)
        script.run(script.plain(max_steps=4), 1, 3)
    assert [rate for _, rate in steps] == pytest.approx([0.01, 0.0075, 0.005, 0.0025] * 2)
    torch.testing.assert_close(steps[3][0], steps[7][0])
    resumed, whole = script.read_scratch("metrics.jsonl")
    assert resumed["metrics"] == pytest.approx(whole["metrics"])


def test_a_participant_evaluates_without_printing(script, capfd):
    task = replace(script.exchange.evaluate(), budget=script.hospital.budget)
    script.hospital.federation.perform(task)
    hf.train_each_round(script.plain(), patients="id")
    assert "loss" not in re.sub(r"/\S+", "", "".join(capfd.readouterr()))
    assert script.read_scratch("trainer-log.jsonl")[0]["eval_loss"] > 0
    assert not script.exchange.receipt(task).metrics


def test_a_script_with_verbose_transformers_does_not_log_its_test_records(script, caplog):
    """Transformers' example scripts call `set_verbosity_info()`, which `log_level` leaves alone."""
    logger = logging.getLogger("transformers.trainer")
    script.patch.setattr(logger, "handlers", [caplog.handler])
    caplog.set_level(logging.NOTSET, logger.name)
    caplog.set_level(logging.INFO, "transformers")
    trainer = script.plain()
    trainer.evaluate()
    assert "Num examples" in caplog.text
    caplog.clear()
    task = replace(script.exchange.evaluate(), budget=script.hospital.budget)
    script.hospital.federation.perform(task)
    hf.train_each_round(trainer, patients="id")
    assert "Num examples" not in caplog.text


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("packing", True),
        ("padding_free", True),
        ("fp16", True),
        ("max_grad_norm", 0.3),
        ("train_sampling_strategy", "group_by_length"),
        ("report_to", ["tensorboard"]),
        ("log_level", "info"),
        ("eval_strategy", transformers.IntervalStrategy.STEPS),
        ("save_strategy", "epoch"),
        ("neftune_noise_alpha", 5),
        ("bf16_full_eval", True),
        ("optim", "galore_adamw_layerwise"),
    ],
)
def test_arguments_that_would_be_ignored_or_leak_are_refused_by_name(tmp_path, name, value):
    args = transformers.TrainingArguments(str(tmp_path), save_strategy="no", use_cpu=True)
    trainer = transformers.Trainer(a_model(), args)
    trainer.remove_callback(transformers.ProgressCallback)
    check_trainer(trainer)
    setattr(args, name, value)
    with pytest.raises(ContractError, match=f"with {name}=") as raised:
        check_trainer(trainer)
    assert raised.value.reason == "BudgetUnsupported"


def test_trainers_and_data_that_the_budget_does_not_cover_are_refused(script):
    class OwnStep(transformers.Trainer):
        def training_step(self, *given):
            raise AssertionError

    def changed(**attributes):
        trainer = script.plain()
        vars(trainer).update(attributes)
        return trainer

    stopping, preferring = script.plain(), script.plain()
    stopping.add_callback(transformers.EarlyStoppingCallback())
    preferring.__class__ = trl.DPOTrainer
    rows = datasets.Dataset.from_list(tokenize(ORDINARY))
    refused = {
        r"OwnStep\.training_step": script.plain(kind=OwnStep),
        "EarlyStoppingCallback": stopping,
        "DPOTrainer": preferring,
        "with fsdp": changed(is_fsdp_enabled=True),
        "with deepspeed": changed(is_deepspeed_enabled=True),
        "without streaming": changed(train_dataset=rows.to_iterable_dataset()),
        "is packed": changed(train_dataset=rows.add_column("seq_lengths", [[3]] * PATIENTS)),
        "no such column": changed(train_dataset=rows.remove_columns("id")),
        "patients='id'": changed(train_dataset=list(rows.remove_columns("id"))),
    }
    for text, trainer in refused.items():
        with pytest.raises(ContractError, match=text):
            script.run(trainer)
    with pytest.raises(ContractError, match="needs patient ids"):
        script.run(script.plain(), patients=[row["id"] for row in ORDINARY])
    assert script.hospital.sent() == []


PREPARING = """
from fedtrain.common.short_process import import_quickly
with import_quickly():
    import datasets, trl.trainer.sft_trainer
    from tests.support.recipes.sft import a_model, a_tokenizer
tokenizer = a_tokenizer()
tokenizer.model_max_length = 4
rows = datasets.Dataset.from_list([{"prompt": "w5 w6 w7 w8 w1", "completion": "7 w9"}] * 137)
args = trl.SFTConfig("out", use_cpu=True, bf16=False)
trl.SFTTrainer._send_telemetry = lambda _: None
trl.SFTTrainer(a_model(), args, train_dataset=rows, processing_class=tokenizer)
print("prepared")
"""


@pytest.mark.processes
def test_with_a_budget_trl_prepares_its_data_without_counts_or_text_in_the_log(script, tmp_path):
    def run(given):
        script.hospital.federation.perform(script.exchange.train(budget=given))
        code = PREPARING.replace('"out"', repr(str(tmp_path / "out")))
        command = [sys.executable, "-m", launch.__name__, "--", sys.executable, "-c", code]
        done = subprocess.run(command, capture_output=True, text=True, timeout=240, check=False)
        assert "prepared" in done.stdout
        return re.sub(r"/\S+", "", done.stdout + done.stderr)

    script.patch.setenv(MESSAGE_ENV, str(tmp_path / "message"))
    leaks = {"137", "'w1'", "sequence length"}
    plain, quiet = run(None), run(script.hospital.budget)
    assert {leak for leak in leaks if leak in plain} == leaks
    assert not {leak for leak in leaks if leak in quiet}
