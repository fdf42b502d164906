"""An export, opened as its library's users would, is the trained model, or fedtrain refuses."""

import json
from pathlib import Path

import pytest
import torch

from fedoperator.cli import main
from fedtrain import export, rounds
from fedtrain.aggregation.storage.checkpoint_import import import_model
from fedtrain.contract import BASE_ENV, ImportTask
from fedtrain.errors import ContractError
from fedtrain.files import sbert_layout
from tests.support.models.checkpoints import (
    a_checkpoint,
    a_tokenizer,
    adapt,
    an_encoder,
    texts_of,
    train,
)
from tests.support.models.language_model import TOKENS, a_language_model

pytestmark = pytest.mark.thorough
COMMIT = "12fd25f77366fa6b3b4b768ec3050bf629380bac"


def train_from(checkpoint, training, model, files):
    task = ImportTask(
        training="t", uid="u", round=0, attempt=1, source=str(checkpoint), output="global/0/1"
    )
    import_model(task, training.exchange.root)
    training._counts("global/0/1")
    training._perform(training.exchange.train("north"))
    for rnd in rounds(model, files=files):
        rnd.submit(samples=1)


def a_sentence_model(folder: Path):
    from sentence_transformers import SentenceTransformer
    from sentence_transformers.sentence_transformer import modules

    encoder = modules.Transformer(str(a_checkpoint(folder, an_encoder())), max_seq_length=3)
    layers = [encoder, modules.Pooling(8, "cls"), modules.Dense(8, 4), modules.Normalize()]
    prompt = {"prompts": {"query": "w7 "}, "default_prompt_name": "query"}
    return SentenceTransformer(modules=layers, device="cpu", **prompt)


def test_a_sentence_transformer_embeds_as_it_was_trained(a_training, tmp_path):
    from sentence_transformers import SentenceTransformer

    model = a_sentence_model(tmp_path / "base")
    folder = train(a_training(), model, tmp_path, model.tokenizer)
    assert export.export(folder, tmp_path / "out") == tmp_path / "out" / "model.safetensors"
    opened = SentenceTransformer(str(tmp_path / "out"), device="cpu")
    sentences = ["w1 w3 w4 w5 w6", "w8"]
    torch.testing.assert_close(opened.encode(sentences), model.encode(sentences))
    assert not (folder / "config.json").exists(), "it would open with random weights"


def test_a_sentence_transformer_is_refused_from_a_checkpoint_that_loses_its_modules(
    a_training, tmp_path
):
    model = a_sentence_model(tmp_path / "base")
    del model[2]
    with pytest.raises(ContractError, match=r"modules\.json") as raised:
        train_from(tmp_path / "base", a_training(), model, texts_of(model, None, tmp_path))
    assert raised.value.reason == "TextsMismatch"


def test_a_wrapper_does_not_get_the_config_of_the_model_inside_it(tmp_path, capsys):
    inner = a_language_model()
    wrapper = torch.nn.Sequential(inner)
    wrapper.config, wrapper.save_pretrained = inner.config, inner.save_pretrained
    assert texts_of(wrapper, None, tmp_path) == {}
    assert "load_model" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("path", "text"), [("..", "0.a.json"), ("a/b", "0.a.json"), ("", "0..json")]
)
def test_subfolders_stay_inside_the_export(path, text):
    listed = json.dumps([{"path": path, "texts": "0.", "tensors": "0."}])
    with pytest.raises(ValueError, match="name of letters"):
        sbert_layout.unpack({sbert_layout.FILE: listed, text: ""}, ["0.w"])


@pytest.mark.parametrize(
    ("change", "named"),
    [
        (lambda tokenizer: setattr(tokenizer, "chat_template", "{{ messages }}"), "chat_template"),
        (lambda tokenizer: setattr(tokenizer, "eos_token", "w9"), "eos_token"),
        (lambda tokenizer: tokenizer.add_tokens(["new"]), "tokenizer.json"),
    ],
)
def test_a_tokenizer_that_the_checkpoint_lacks_is_refused(a_training, tmp_path, change, named):
    model, tokenizer = a_language_model(), a_tokenizer()
    change(tokenizer)
    files = texts_of(model, tokenizer, tmp_path)
    with pytest.raises(ContractError, match=f"{named}.*base_model") as raised:
        train_from(a_checkpoint(tmp_path / "base"), a_training(), model, files)
    assert raised.value.reason == "TextsMismatch"


def test_a_checkpoint_trains_if_only_the_layout_or_settings_differ(a_training, tmp_path, capsys):
    from transformers import AutoTokenizer

    checkpoint, model = a_checkpoint(tmp_path / "base"), a_language_model()
    config = json.loads((checkpoint / "tokenizer_config.json").read_text())
    older = {"chat_template": "{{ m }}", "eos_token": {"__type": "AddedToken", "content": "w2"}}
    (checkpoint / "tokenizer_config.json").write_text(json.dumps(config | older))
    model.generation_config.num_beams = 4
    files = texts_of(model, AutoTokenizer.from_pretrained(checkpoint), tmp_path)
    train_from(checkpoint, a_training(), model, files)
    log = capsys.readouterr().err
    assert "num_beams" in log
    assert "eos_token" not in log


@pytest.mark.parametrize("saved", ["BertForMaskedLM", "BertForSequenceClassification"])
def test_a_checkpoint_with_another_head_is_refused(a_training, tmp_path, saved):
    from transformers import AutoModelForSequenceClassification

    checkpoint = a_checkpoint(tmp_path / "base", an_encoder(saved))
    model = AutoModelForSequenceClassification.from_pretrained(
        checkpoint, num_labels=3, ignore_mismatched_sizes=True
    )
    with pytest.raises(ContractError, match="build the same model") as raised:
        train_from(checkpoint, a_training(), model, None)
    assert raised.value.reason == "SchemaMismatch"


@pytest.mark.parametrize(
    "options",
    [{"modules_to_save": ["embed_tokens"], "ensure_weight_tying": True}, {"task_type": None}],
    ids=["tied embeddings", "no task type"],
)
def test_an_adapter_opens_with_the_auto_class_of_peft(a_training, tmp_path, options):
    import peft

    model = adapt(a_checkpoint(tmp_path / "base"), **options)
    export.export(train(a_training(), model, tmp_path), tmp_path / "out")
    auto = peft.AutoPeftModel if "task_type" in options else peft.AutoPeftModelForCausalLM
    opened = auto.from_pretrained(tmp_path / "out").eval()
    torch.testing.assert_close(opened(TOKENS).logits, model(TOKENS).logits)


@pytest.mark.parametrize("hub", [None, "org/model"])
def test_an_adapter_names_the_hub_and_never_a_mount(a_training, tmp_path, monkeypatch, capsys, hub):
    mount = a_checkpoint(tmp_path / "mount")
    monkeypatch.setenv(BASE_ENV, str(mount))
    if hub:
        monkeypatch.setenv("FEDTRAIN_BASE_NAME", hub)
        monkeypatch.setenv("FEDTRAIN_BASE_REVISION", COMMIT)
    folder = train(a_training(), adapt(mount), tmp_path, a_tokenizer())
    assert export.main([str(folder), str(tmp_path / "out")]) == 0
    config = json.loads((tmp_path / "out" / "adapter_config.json").read_text())
    assert (config["base_model_name_or_path"], config["revision"]) == (hub, hub and COMMIT)
    assert not [file for file in folder.glob("*.json") if str(mount) in file.read_text()]
    assert ("--base" in capsys.readouterr().err) == (hub is None)


def test_an_export_can_name_the_base_model(a_training, tmp_path):
    from peft import AutoPeftModelForCausalLM

    model = adapt(a_checkpoint(tmp_path / "mount"))
    folder = train(a_training(), model, tmp_path)
    mine = (tmp_path / "mount").rename(tmp_path / "mine")
    assert main.main(["export", str(folder), str(tmp_path / "out"), "--base", str(mine)]) == 0
    opened = AutoPeftModelForCausalLM.from_pretrained(tmp_path / "out").eval()
    torch.testing.assert_close(opened(TOKENS).logits, model(TOKENS).logits)
    export.export(folder, tmp_path / "hub", base="org/model@v2")
    config = json.loads((tmp_path / "hub" / "adapter_config.json").read_text())
    assert (config["base_model_name_or_path"], config["revision"]) == ("org/model", "v2")


def test_only_an_adapter_has_a_base_model(a_training, tmp_path):
    folder = train(a_training(), a_language_model(), tmp_path)
    with pytest.raises(ValueError, match="--base"):
        export.export(folder, tmp_path / "out", base="org/model")
