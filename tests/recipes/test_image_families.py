"""Each family that the manual lists with images gets the tokens and the loss of Transformers."""

import json
from concurrent.futures import ThreadPoolExecutor

import huggingface_hub
import pytest
import torch
import transformers

from fedtrain.errors import ContractError
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.sft.images.decoding import open_embedded
from fedtrain.recipes.sft.images.objective import ImageObjective
from fedtrain.recipes.sft.images.processor import Processor
from generate.model_families import WITH_IMAGES
from tests.support.recipes.images import (
    ImageSite,
    as_parts,
    draw,
    load,
    load_processor,
    save_vision_model,
    write_records,
)
from tests.support.recipes.prediction import publish
from tests.support.recipes.templates import a_chat
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough

ROWS = [
    pytest.param(f, marks=() if f.is_quick else for_release, id=f.model_type) for f in WITH_IMAGES
]
RECORDS = [
    ("<image>Color?", "red", ["a.png"]),
    ("Only text, and longer?", "Yes", []),
    ("<image>Which one now?", "blue it is", ["b.png"]),
    ("Is<image>like<image>?", "No", ["b.png", "a.png"]),
]


def take_step(site):
    """The loss of a first step, and the tokens of each prompt and answer in it."""
    seen, collate = [], ImageObjective.collate

    def watch(objective, records):
        for record in (records := list(records)):
            answer = [label for label in record["labels"] if label != IGNORED]
            seen.append((list(record["input_ids"])[: -len(answer)], answer))
        return collate(objective, records)

    site.patch.setattr(ImageObjective, "collate", watch)
    site.run(
        task := site.task(steps=1, batchSize=4, maxLength=512), words=("--micro-batch-size=4",)
    )
    return site.exchange.receipt(task).metrics["loss"], seen


def process(processor, question, paths):
    messages = as_parts(question)
    parts = [part for part in messages[0]["content"] if part["type"] == "image"]
    for part, path in zip(parts, paths, strict=True):
        part["image"] = load(path)
    return processor.apply_chat_template(
        messages, add_generation_prompt=True, tokenize=True, return_dict=True, return_tensors="pt"
    )


@torch.no_grad()
def compute_losses(model, inputs, answer):
    answer = torch.tensor(answer)
    inputs["input_ids"] = torch.cat([inputs["input_ids"], answer[None]], 1)
    for name, value in {"attention_mask": 1, "token_type_ids": 0, "mm_token_type_ids": 0}.items():
        if name in inputs:
            inputs[name] = torch.nn.functional.pad(inputs[name], (0, len(answer)), value=value)
    logits = model(**inputs).logits[0, -len(answer) - 1 : -1]
    return torch.nn.functional.cross_entropy(logits, answer, reduction="none")


def a_processor(folder, image_size=None):
    return Processor(folder, transformers.AutoConfig.from_pretrained(folder), image_size)


def an_image(folder, *size):
    draw(path := folder / "image.png", "r", size=size)
    return open_embedded(path.name, path.read_bytes())


@pytest.mark.parametrize("family", ROWS)
def test_the_tokens_and_the_first_loss_are_those_of_transformers(tmp_path, monkeypatch, family):
    site = ImageSite(tmp_path, monkeypatch, family.model_type)
    draw(site.data / "a.png", "r", size=(64, 40))
    draw(site.data / "b.png", "b", size=(33, 50))
    records = [{"messages": a_chat(*turns), "images": names} for *turns, names in RECORDS]
    write_records(site.data / "train.jsonl", records)
    site.begin("--images", "--lora")
    loss, seen = take_step(site)

    model = transformers.AutoModelForImageTextToText.from_pretrained(site.base)
    assert type(model).__name__ == family.architecture
    processor, losses = load_processor(site.base), []
    for question, text, names in RECORDS:
        inputs = process(processor, question, [site.data / name for name in names])
        prompt, answer = next(one for one in seen if text in processor.decode(one[1]))
        assert prompt == inputs["input_ids"][0].tolist()
        assert processor.decode(answer[:-1]).strip() == text
        assert answer[-1] == processor.tokenizer.eos_token_id
        losses.append(compute_losses(model, inputs, answer))
    assert loss == pytest.approx(torch.cat(losses).mean().item(), abs=2e-5)


@pytest.mark.parametrize("family", ROWS)
def test_the_image_size_saves_tokens_or_says_that_it_does_not(tmp_path, capfd, family):
    save_vision_model(tmp_path, family.model_type)
    image = an_image(tmp_path, 200, 240)
    small, large = (a_processor(tmp_path, size).measure(image).tokens for size in (32, 64))
    assert (small < large) == family.follows_image_size
    assert (small == large) == ("imageSize has no effect" in capfd.readouterr().err)


@pytest.mark.parametrize(("family", "side"), [("gemma3", 32), ("qwen3_vl", 64)])
def test_a_made_up_image_has_no_more_pixels_than_its_tokens_need(tmp_path, family, side):
    save_vision_model(tmp_path, family)
    processor = a_processor(tmp_path)
    image = processor.make_up(100)
    assert (image.tokens, image.size) == (processor.largest.tokens, (side, side))


def test_a_model_whose_processor_makes_other_tokens_is_refused(tmp_path, monkeypatch):
    with pytest.raises(ContractError, match="prompt with two images") as refusal:
        ImageSite(tmp_path, monkeypatch, "llava_onevision").begin("--images")
    assert refusal.value.reason == "ModelUnsupported"


@for_release
def test_such_a_model_still_trains_and_answers_if_it_began_earlier(tmp_path, monkeypatch, predict):
    site = ImageSite(tmp_path, monkeypatch, "llava_onevision")
    with monkeypatch.context() as patch:  # as in 0.6.0
        patch.setattr("fedtrain.contract.history.READING", 4)
        patch.setattr(Processor, "_check_prompts", lambda *_: None)
        publish(site, "--images", "--lora", "--max-new-tokens=3")
    site.run(task := site.task(steps=1))
    assert site.update(task).any()
    write_records(file := site.data / "new.jsonl", [{"prompt": "?", "image": "scans/test-0.png"}])
    assert json.loads(predict(site.out, file).out)["prediction"]


@for_release
def test_a_missing_package_is_named(tmp_path, monkeypatch):
    save_vision_model(tmp_path, "idefics3")
    transformers.SmolVLMVideoProcessor().save_pretrained(tmp_path)
    file = tmp_path / "processor_config.json"
    file.write_text(file.read_text().replace("Idefics3Processor", "SmolVLMProcessor"))
    monkeypatch.setattr("transformers.models.smolvlm.processing_smolvlm.num2words", None)
    with pytest.raises(ContractError, match=r"needs a package .*num2words"):
        a_processor(tmp_path)


@pytest.mark.parametrize("family", ROWS)
def test_several_threads_get_what_one_gets(tmp_path, family):
    save_vision_model(tmp_path, family.model_type)
    images = [an_image(tmp_path, 20 + 3 * n, 40) for n in range(12)]

    def prepare_all(threads):
        processor = a_processor(tmp_path, 64)

        def prepare(image):
            return processor.measure(image).tokens, processor.load([[image], images[:2]])

        with ThreadPoolExecutor(threads) as pool:
            return list(pool.map(prepare, images))

    torch.testing.assert_close(prepare_all(4), prepare_all(1), rtol=0, atol=0)


@for_release
@pytest.mark.parametrize(("image_size", "tokens"), [(512, 64), (None, 1088)])
def test_the_published_smolvlm_is_accepted(image_size, tokens, monkeypatch):
    # The machine may set a timeout of decades, which overflows in the library.
    monkeypatch.setattr(huggingface_hub.constants, "HF_HUB_ETAG_TIMEOUT", 120)
    folder = huggingface_hub.snapshot_download(
        "HuggingFaceTB/SmolVLM-256M-Instruct", allow_patterns=["*.json"]
    )
    processor = a_processor(folder, image_size)
    processor.adapt_tokenizer(transformers.AutoTokenizer.from_pretrained(folder))
    assert processor.largest.tokens == tokens
