"""Only the images that records name are opened, and only they decide on the token cache."""

import builtins
import hashlib
import io
import os
import threading
from pathlib import Path

import pytest
import torch
import transformers
from blake3 import blake3

from fedtrain.recipes import data
from fedtrain.recipes.data import DataOptions, file_digests, pieces
from fedtrain.recipes.sft.images import decoding
from fedtrain.recipes.sft.images.encoder import ImageEncoder
from fedtrain.recipes.sft.images.processor import Processor
from fedtrain.recipes.sft.images.reader import ImageReader
from fedtrain.recipes.sft.images.recipe import ImageSFT
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.supervisor import task_warnings
from fedtrain.supervisor.progress import tracker
from tests.support.recipes.images import (
    ImageSite,
    draw,
    save_vision_model,
    write_colors,
    write_records,
)
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.templates import a_chat

pytestmark = pytest.mark.thorough

CPUS = "fedtrain.recipes.data.threads.count_usable_cpus"


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    save_vision_model(folder := tmp_path_factory.mktemp("base"), "qwen3_vl")
    return folder


@pytest.fixture(scope="module")
def read(base):
    processor = Processor(base, transformers.AutoConfig.from_pretrained(base), None)
    tokenizer = processor.adapt_tokenizer(transformers.AutoTokenizer.from_pretrained(base))

    def read_splits(folder, cache="cache", **chosen):
        options = DataOptions(files=("train.jsonl",), **chosen)
        reader = ImageReader(options, SFTSettings.create(images=True))
        encoder = ImageEncoder(reader, tokenizer, [tokenizer.eos_token_id], processor)
        return data.prepare_splits(folder, options, encoder, folder.with_name(cache))

    return read_splits


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "data"


def watch_images(patch):
    """A set that gets the name of each PNG file that is opened from now on."""
    opened = set()

    def watch(original):
        def open_file(file, *given, **options):
            if str(file).endswith(".png"):
                opened.add(Path(file).name)
            return original(file, *given, **options)

        return open_file

    for module in (builtins, io, os):
        patch.setattr(module, "open", watch(module.open))
    return opened


def meet_in(patch, owner, name):
    """Make the first two calls of a function fail unless they run at the same time."""
    original, barrier, first = getattr(owner, name), threading.Barrier(2), threading.Semaphore(2)

    def meet(*given, **options):
        if first.acquire(blocking=False):
            barrier.wait(20)
        return original(*given, **options)

    patch.setattr(owner, name, meet)


@pytest.mark.promise
def test_20_of_2000_images_are_opened_and_another_keeps_the_cache(folder, read, monkeypatch):
    records = write_colors(folder, "train", 20)
    write_records(folder / "train.jsonl", [one | {"prior": "scans/0.png"} for one in records])
    content = (folder / "scans/train-0.png").read_bytes()
    for number in range(1980):
        (folder / f"scans/{number}.png").write_bytes(content)
    monkeypatch.setattr(file_digests, "_SETTLING_NS", -(10**12))
    opened = watch_images(monkeypatch)
    first, _ = read(folder)
    assert len(first.records) == len(opened) == 20
    assert opened == {f"train-{number}.png" for number in range(20)}

    draw(folder / "scans/new.png", "r")
    opened.clear()
    second, _ = read(folder)
    assert (second.stems, second.files, opened) == (first.stems, first.files, set())


@pytest.mark.parametrize("is_part", [False, True], ids=["column", "typed part"])
def test_a_named_image_that_appears_changes_or_disappears_renews_the_cache(folder, read, is_part):
    late = {"messages": a_chat("Color?", "r"), "images": ["late.png"]}
    if is_part:
        late["messages"][0]["content"] = [{"type": "image", "path": late.pop("images")[0]}]
    write_records(folder / "train.jsonl", [*write_colors(folder, "train", 10), late])
    file, digests = folder / "late.png", []

    def read_late():
        split, _ = read(folder)
        digests.append(split.files.images)
        return [record["images"][0].read_bytes() for record in list(split.records)[10:]]

    assert read_late() == []
    file.write_bytes(b"half copied")
    assert read_late() == []
    for color in "rb":
        draw(file, color)
        assert read_late() == [file.read_bytes()]
    assert len(set(digests)) == 4
    file.unlink()
    assert read_late() == []
    for target in ("scans/train-0.png", "scans/train-1.png"):
        file.symlink_to(target)
        assert read_late() == [file.read_bytes()]
        file.unlink()


def test_the_digest_is_that_of_the_list_that_b3sum_prints(folder, read):
    names = [record["images"][0] for record in write_colors(folder, "train", 3)]
    lines = (f"{blake3((folder / one).read_bytes()).hexdigest(16)}  {one}\n" for one in names)
    expected = hashlib.sha256("".join(lines).encode()).hexdigest()
    assert read(folder)[0].files.images == f"sha256:{expected}"


@pytest.mark.parametrize("chosen", [{}, {"columns": {"patient": "mrn"}, "hold_out": 0.3}])
def test_threads_give_the_same_records_and_show_progress(folder, read, monkeypatch, chosen):
    records = write_colors(folder, "train", 70)
    write_records(
        folder / "train.jsonl", [one | {"mrn": f"p{at // 3}"} for at, one in enumerate(records)]
    )
    (folder / "scans/train-5.png").write_bytes(b"damaged")

    def list_records(cache):
        splits = filter(None, read(folder, cache, **chosen))
        return [(list(one.records), list(one.records.list_patients())) for one in splits]

    with monkeypatch.context() as patch:
        patch.setattr(ImageEncoder, "read_ahead", data.Encoder.read_ahead)
        expected = list_records("plain")
    decode, decoded, shown = decoding.decode, [], []
    monkeypatch.setattr(CPUS, lambda: 4)
    monkeypatch.setattr(pieces, "_REPORT_SECONDS", 0)
    monkeypatch.setattr(decoding, "decode", lambda *a, **k: decoded.append(1) or decode(*a, **k))
    monkeypatch.setattr(tracker, "report", lambda done, of: decoded and shown.append(done / of))
    meet_in(monkeypatch, decoding, "decode")
    assert list_records("threads") == expected
    assert len(decoded) == 70 + 1  # The damaged one is tried again for its error.
    assert shown == sorted(shown)
    assert shown[0] < shown[-1] == 1


def test_threads_give_a_step_the_same_pixels(base, folder, read, monkeypatch):
    write_colors(folder, "train", 12)
    records = list(read(folder)[0].records)
    objective = build_recipe(ImageSFT, base, "--images").objective
    parts = [objective.collate(records[at : at + 2]) for at in range(0, 12, 2)]
    monkeypatch.setattr(CPUS, lambda: 1)
    expected = list(map(objective.load_inputs, parts))
    monkeypatch.setattr(CPUS, lambda: 4)
    meet_in(monkeypatch, transformers.Qwen2VLImageProcessorPil, "__call__")
    objective.prefetch(parts)
    torch.testing.assert_close(list(map(objective.load_inputs, parts)), expected, rtol=0, atol=0)


@pytest.mark.parametrize("images", [0, 1])
def test_each_round_without_any_image_leaves_a_warning(tmp_path, monkeypatch, images):
    site, left = ImageSite(tmp_path, monkeypatch), []
    text = {"messages": a_chat("Color?", "r")}
    write_records(site.data / "train.jsonl", [text, *site.written[:images]])
    site.begin("--images", "--lora")
    monkeypatch.setattr(task_warnings, "leave", left.append)
    site.run(site.task(1, steps=1), site.task(2, steps=1))
    assert left == ([] if images else ["NoImages"] * 2)
