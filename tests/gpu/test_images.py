"""A vision language model trains and answers on a GPU, in micro-batches that the recipe chooses."""

import re

import pytest

from fedtrain.recipes.sft.images.objective import ImageObjective
from tests.support.recipes.images import ImageSite, write_records
from tests.support.recipes.sft import distance
from tests.support.recipes.templates import a_chat

pytestmark = [pytest.mark.gpu, pytest.mark.release]


def test_automatic_micro_batches_give_the_results_of_single_records(tmp_path, monkeypatch, capfd):
    site = ImageSite(tmp_path, monkeypatch)
    two = {"messages": a_chat("Is<image>like<image>?", "No")}
    two["images"] = ["scans/train-1.png", "scans/train-4.png"]
    records = [*site.written[:2], two, {"messages": a_chat("Is this only text?", "Yes")}]
    write_records(site.data / "train.jsonl", records)
    site.begin("--images", "--lora", "--max-new-tokens=2")
    single, automatic = (site.task(1, n, steps=1, batchSize=4, maxLength=64) for n in (1, 2))
    tests = [site.exchange.evaluate(round=n, parameters=single.parameters) for n in (1, 2)]
    site.run(single, tests[0], words=("--micro-batch-size=1",))

    passes, compute = [], ImageObjective._score

    def watch(objective, model, batch, *more):
        if "pixel_values" in batch:
            passes.append((batch["pixel_values"].device.type, len(batch["pixel_values"])))
        return compute(objective, model, batch, *more)

    monkeypatch.setattr(ImageObjective, "_score", watch)
    capfd.readouterr()
    site.run(automatic, tests[1])
    assert re.search(r"a micro-batch has up to \d+ tokens", capfd.readouterr().err)
    assert ("cuda", 4) in passes, "several records share a pass"
    assert max(images for _, images in passes) > 4, "memory is measured with made-up images"
    assert distance(site.update(automatic), site.update(single)) < 1e-3
    for tasks in ((single, automatic), tests):
        one, other = (site.exchange.receipt(task).metrics["loss"] for task in tasks)
        assert other == pytest.approx(one, rel=1e-4)
