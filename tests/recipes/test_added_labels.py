"""A continued training may add labels and reorder them, and the old ones keep their logits."""

import json
import shutil

import pytest
import torch
from transformers import AutoModelForSequenceClassification

from fedtrain import export
from fedtrain.aggregation.storage.earlier_model import copy_model
from fedtrain.contract import BASE_ENV, ContinueTask, ModelRef, name_tags
from fedtrain.errors import ContractError, DataError
from fedtrain.recipes import script
from fedtrain.recipes.token_classification.recipe import TokenClassification
from fedtrain.recipes.training.tasks import OrdinaryTasks
from tests.support.recipes.classifier import LABELS, ClassifierSite, an_encoder, save_base
from tests.support.recipes.sft import Site
from tests.support.tiers import for_release

pytestmark = pytest.mark.thorough

MORE = ["w12", "w13", "W10", "w11"]


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = ClassifierSite(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def begin(site, *words, tags=False):
    """Publish a model in which each trainable weight differs from that of a new one."""

    def disturb(recipe, **options):
        for weight in recipe.model.parameters():
            weight.data += 0.2 * torch.randn_like(weight) * weight.requires_grad
        return runner(recipe, **options)

    runner = script.ModelRunner
    with site.patch.context() as patch:
        patch.setattr(script, "ModelRunner", disturb)
        if tags:
            site.kind = TokenClassification
            Site.begin(site, f"--labels={json.dumps(LABELS)}", *words)
        else:
            site.begin(*words)


def carry_over(site, labels):
    task = ContinueTask(
        training="second",
        uid="0123-4567",
        round=0,
        attempt=2,
        output="global/0/2",
        source=str(site.exchange.root / site.exchange.model.path),
        earlier="first",
        privacy=None,
        digest=site.exchange.model.digest,
        classes=name_tags(labels) if site.kind is TokenClassification else labels,
    )
    digest = copy_model(task, site.exchange.root).result["digest"]
    site.exchange.model = ModelRef(path=task.output, digest=digest)


def compute_logits(site, labels, number):
    """The logits of each class, from the global model as a participant loads it."""
    found = {}

    def record(tasks, _):
        recipe = tasks._recipe
        ids = torch.arange(4, 20).reshape(2, 8)
        if hasattr(recipe, "extractor"):
            rows = recipe.extractor.extract(
                [{"input_ids": one, "labels": []} for one in ids.tolist()]
            )
            classes, logits = recipe.classes, recipe.model(torch.from_numpy(rows))
        else:
            classes, logits = recipe.model.config.id2label.values(), recipe.model(ids).logits
        found.update(zip(map(str.lower, classes), logits.unbind(-1), strict=True))
        return {"loss": 1.0}

    with site.patch.context() as patch:
        patch.setattr(OrdinaryTasks, "evaluate", record)
        site.words = [word for word in site.words if not word.startswith("--labels")]
        site.run(site.exchange.evaluate(round=number), words=(f"--labels={json.dumps(labels)}",))
    return found


@pytest.mark.parametrize(
    ("base", "words", "tags"),
    [
        ("bert", ["--freeze-base"], False),
        ("bert", ["--lora"], False),
        ("bert", ["--lora"], True),
        pytest.param("bert", [], True, marks=for_release),
        pytest.param("roberta", [], False, marks=for_release),
        pytest.param("roberta", ["--lora"], False, marks=for_release),
        pytest.param("llama", ["--lora"], False, marks=for_release),
    ],
)
def test_old_labels_keep_their_logits_and_a_new_one_is_not_yet_chosen(site, base, words, tags):
    save_base(site.base, an_encoder(base))
    begin(site, *words, tags=tags)
    before = compute_logits(site, LABELS, 0)
    carry_over(site, MORE)
    after = compute_logits(site, MORE, 1)
    assert len(after) == len(before) + 1 + tags
    torch.testing.assert_close({name: after[name] for name in before}, before)
    highest = torch.stack(list(before.values())).amax(dim=0)
    assert all((after[name] < highest).all() for name in after.keys() - before.keys())


@pytest.mark.parametrize("labels", [LABELS, MORE])
def test_a_head_in_the_base_models_own_order_carries_over_too(site, labels):
    own = {0: "w12", 1: "w10", 2: "w11"}
    save_base(site.base, an_encoder(auto=AutoModelForSequenceClassification, id2label=own))
    begin(site, "--lora")
    before = compute_logits(site, LABELS, 0)
    carry_over(site, labels)
    after = compute_logits(site, labels, 1)
    torch.testing.assert_close({name: after[name] for name in before}, before)


def test_a_damaged_model_gets_no_new_labels(site):
    begin(site, "--freeze-base")
    file = site.exchange.root / site.exchange.model.path / "model.safetensors"
    data = file.read_bytes()
    file.chmod(0o644)
    file.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
    with pytest.raises(DataError) as raised:
        carry_over(site, MORE)
    assert raised.value.reason == "EarlierModelDamaged"


@pytest.mark.parametrize(
    ("first", "second", "labels", "is_refused"),
    [
        (["--freeze-base"], ["--freeze-base"], LABELS, True),
        (["--freeze-base"], ["--lora"], LABELS, True),
        ([], ["--freeze-base"], LABELS, True),
        ([], ["--lora"], MORE, True),
        ([], ["--lora"], LABELS, False),
        ([], ["--freeze-base"], ["w20", "w21"], False),
    ],
)
def test_an_export_is_no_base_if_its_head_would_be_lost(site, first, second, labels, is_refused):
    site.begin(*first)
    out = site.base.with_name("export")
    assert (
        export.main([str(site.exchange.root / "global/0/1"), str(out), f"--base={site.base}"]) == 0
    )
    shutil.rmtree(site.exchange.root / "global/0")
    site.patch.setenv(BASE_ENV, str(out))
    if is_refused:
        with pytest.raises(ContractError, match="--from") as raised:
            site.begin(*second, labels=labels)
        assert raised.value.reason == "ModelUnsupported"
    else:
        site.begin(*second, labels=labels)
