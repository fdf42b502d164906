"""Trains tiny vision language models, and compares them with TRL and with Transformers."""

import csv
import io

import datasets
import numpy as np
import pytest
import safetensors.torch
import transformers
from trl import SFTConfig, SFTTrainer

from fedtrain import Round
from fedtrain.contract import BASE_ENV, DATA_ENV
from fedtrain.errors import ContractError
from fedtrain.files.tensorfile import TensorFile
from fedtrain.recipes.sft.images.processor import Processor
from fedtrain.recipes.sft.images.recipe import ImageSFT
from fedtrain.recipes.training.ordinary import OrdinaryLoop
from tests.support.recipes.images import (
    FAMILIES,
    ImageSite,
    as_parts,
    draw,
    load,
    load_processor,
    write_colors,
    write_records,
)
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.prediction import publish
from tests.support.recipes.sft import Site, distance, write_script
from tests.support.recipes.templates import a_chat
from tests.support.tiers import for_release, some

pytestmark = pytest.mark.thorough


@pytest.fixture(params=FAMILIES)
def site(request, tmp_path, monkeypatch):
    site = ImageSite(tmp_path, monkeypatch, request.param)
    yield site
    site.exchange.stop()


@pytest.fixture
def gemma(tmp_path, monkeypatch):
    return ImageSite(tmp_path, monkeypatch)


def test_the_first_loss_is_that_of_trl(site, tmp_path):
    records = site.written[:3]
    records[1] = {"messages": a_chat("Is<image>like<image>?", "No, it is not.")}
    records[1]["images"] = ["scans/train-1.png", "scans/train-4.png"]
    write_records(site.data / "train.jsonl", records)
    site.begin("--images", "--lora")
    site.run(task := site.task(steps=1, batchSize=3))

    processor = load_processor(site.base)
    rows = [
        {
            "prompt": as_parts(record["messages"][0]["content"]),
            "completion": [
                {"role": "assistant", "content": [{"type": "text", "text": answer["content"]}]}
            ],
            "images": [load(site.data / name) for name in record["images"]],
        }
        for record in records
        for answer in record["messages"][1:]
    ]
    trainer = SFTTrainer(
        transformers.AutoModelForImageTextToText.from_pretrained(site.base),
        SFTConfig(tmp_path / "trl", use_cpu=True, bf16=False, report_to=[], max_length=None),
        train_dataset=datasets.Dataset.from_list(rows[:1]),
        processing_class=processor,
    )
    batch = trainer.data_collator(rows)
    for labels in batch["labels"]:  # TRL also learns the line break after the stop token.
        labels[(labels == processor.tokenizer.eos_token_id).nonzero()[-1] + 1 :] = -100
    loss = trainer.compute_loss(trainer.model, batch).item()
    assert site.exchange.receipt(task).metrics["loss"] == pytest.approx(loss, abs=1e-4)


@pytest.mark.release
@pytest.mark.parametrize("site", some(FAMILIES, of=2), indirect=True)
@pytest.mark.parametrize("shuffled", [False, pytest.param(True, marks=for_release)])
def test_a_task_is_learned_only_if_the_images_tell_the_answer(
    site, tmp_path, monkeypatch, shuffled
):
    write_colors(site.data, "train", 32, shuffled=shuffled)
    site.begin("--images", "--max-new-tokens=3")
    site.run(task := site.task(steps=40, batchSize=4, rounds=1, schedule="Linear"))
    update = safetensors.torch.load_file(site.exchange.root / task.output / "update.safetensors")
    model = transformers.AutoModelForImageTextToText.from_pretrained(site.base)
    for name, weight in model.named_parameters():
        weight.data += update.get(name, 0)

    monkeypatch.delenv(DATA_ENV)
    trained = ImageSite(tmp_path / "trained", monkeypatch, model.config.model_type)
    model.save_pretrained(trained.base)
    write_colors(trained.data, "test", 40, shuffled=shuffled)
    trained.begin("--images", "--max-new-tokens=3")
    trained.run(tested := trained.exchange.evaluate())
    metrics = trained.exchange.receipt(tested).metrics
    lowest, highest = (0.35, 0.65) if shuffled else (0.95, 1)
    assert lowest <= metrics["accuracy"] <= highest
    assert lowest <= metrics["rouge1"] <= highest  # of the generated answers


def test_the_vision_tower_and_its_projector_stay_frozen(site):
    site.begin("--images")
    site.run(task := site.task(steps=1))
    with TensorFile.open(site.exchange.root / task.output / "update.safetensors") as file:
        changed = {name for name in file.tensors if file.read(name).any()}
    assert any("embed_tokens" in name for name in changed)
    assert [name for name in changed if "vis" in name or "projector" in name] == []


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.parametrize("fsdp", [pytest.param(False, marks=for_release), True])
def test_two_ranks_of_which_one_has_only_text_take_the_steps_of_one(site, fsdp):
    records = [site.written[0], {"messages": a_chat("Is this only text?", "Yes.")}]
    write_records(site.data / "train.jsonl", records)
    write_records(site.data / "test.jsonl", records)
    site.begin("--images", "--max-new-tokens=3", *([] if fsdp else ["--lora"]))
    one, two = (site.task(1, attempt, steps=2, batchSize=2, fsdp=fsdp) for attempt in (1, 2))
    tests = [site.exchange.evaluate(round=n, parameters=one.parameters) for n in (1, 2)]
    site.run(one, tests[0])
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    for task in (two, tests[1]):
        script = write_script(site)
        ended = site.exchange.run(script, task, processes=2, arguments=site.words, env=env)
        assert ended.code == 0, ended.log
    assert distance(site.update(two), site.update(one)) < 1e-3
    alone, together = (site.exchange.receipt(task).metrics for task in tests)
    assert together == pytest.approx(alone, rel=1e-5)


@pytest.mark.release
def test_an_interrupted_round_ends_with_the_same_update(gemma):
    gemma.begin("--images", "--lora")
    whole, broken, resumed = (gemma.task(1, n, steps=5, batchSize=2) for n in (1, 2, 3))
    gemma.run(whole)
    resume, take_step, steps = Round.resume, OrdinaryLoop._take_step, []

    def fail_once(loop, *given):
        steps.append(len(steps))
        if len(steps) == 4:
            raise MemoryError
        return take_step(loop, *given)

    gemma.patch.setattr(Round, "resume", lambda rnd, **parts: resume(rnd, every=2, **parts))
    gemma.patch.setattr(OrdinaryLoop, "_take_step", fail_once)
    with pytest.raises(MemoryError):
        gemma.run(broken)
    gemma.run(resumed)
    assert len(steps) == 4 + 3
    assert np.array_equal(gemma.update(whole), gemma.update(resumed))


def test_pixels_are_loaded_once_and_only_shortly_before_their_step(gemma):
    gemma.begin("--images", "--lora")
    process, take_step, loaded, ahead = Processor.load, OrdinaryLoop._take_step, [], []

    def note_step(loop, *given):
        for upcoming in loop._runner.recipe.objective._upcoming:
            upcoming.pixels.result()
        ahead.append(len(loaded) - len(ahead))
        return take_step(loop, *given)

    gemma.patch.setattr(Processor, "load", lambda own, rows: loaded.append(1) or process(own, rows))
    gemma.patch.setattr(OrdinaryLoop, "_take_step", note_step)
    gemma.run(gemma.task(steps=6, batchSize=1))
    assert ahead == [2] * 5 + [1]  # this step's and the next one's


def test_predict_gives_the_answers_of_transformers_at_the_trained_size(site, predict):
    publish(site, "--images", "--image-size=32", "--max-new-tokens=6")
    draw(site.data / "large.png", "r", size=(96, 64))
    asked = [("large.png", "<image>Color?"), ("", "No image?"), ("scans/test-1.png", "Is<image>b")]
    with (site.data / "new.csv").open("w", newline="") as file:
        csv.writer(file).writerows([("image", "prompt"), *asked, ("gone.png", "<image>")])
    *rows, broken = csv.DictReader(io.StringIO(predict(site.out, site.data / "new.csv").out))
    assert 'the image "gone.png", which is missing' in list(broken.values())[-1]

    model = transformers.AutoModelForImageTextToText.from_pretrained(site.out)
    processor = load_processor(site.out)
    for (name, question), row in zip(asked, rows, strict=True):
        text = processor.apply_chat_template(as_parts(question), add_generation_prompt=True)
        images = [load(site.data / name)] if name else None
        inputs = processor(text=text, images=images, return_tensors="pt", add_special_tokens=False)
        assert (inputs["input_ids"] == model.config.image_token_id).sum() <= 4
        ids = model.generate(**inputs, max_new_tokens=6, do_sample=False)
        answer = processor.decode(ids[0, inputs["input_ids"].shape[1] :], skip_special_tokens=True)
        assert row["prediction"] == answer.strip()
    assert len({row["prediction"] for row in rows}) > 1


def test_a_model_that_reads_only_text_is_refused(tmp_path, monkeypatch):
    with pytest.raises(ContractError, match="is a llama model, which reads only text"):
        Site(tmp_path, monkeypatch).begin("--images")


@pytest.mark.parametrize("length", [12, 64])
def test_the_batch_that_measures_a_gpus_memory_has_images(site, length):
    recipe = build_recipe(ImageSFT, site.base, "--images")
    recipe.objective.inspect_model()
    batch = recipe.objective.collate([record := recipe.objective.make_up(length)])
    assert len(record["input_ids"]) == length
    assert len(record["images"]) >= 1 + length // 32
    losses = recipe.objective.compute_losses(recipe.model, recipe.objective.load_inputs(batch))
    assert losses.isfinite().all()
