"""The model card of an export says what is known about the model, and nothing else."""

import ast
import json
import re

import numpy as np
import pytest
import yaml

from fedoperator.cli import main
from fedoperator.rounds.model import card_facts
from fedtrain import export
from fedtrain.cards import model_card
from fedtrain.contract import TrainingFacts
from tests.support import reports

MANIFEST = {
    "round": 3,
    "digest": "sha256:ab",
    "accepted": [{"participant": "north", "epsilon": 1.5}],
    "last_accepted": {"north": [3, 1], "south": [2, 1]},
}


def rows_of(card):
    return dict(line[2:-2].split(" | ") for line in card.splitlines() if " | " in line[2:-2])


def render(training):
    origin = training and card_facts.collect(training, MANIFEST["round"])
    return rows_of(model_card.render_card(MANIFEST, origin, (None, None), is_adapter=False))


@pytest.mark.parametrize(("evaluated", "shown"), [(3, "0.25, mean over participants"), (2, None)])
def test_a_card_has_only_the_metrics_of_its_own_round(evaluated, shown):
    rows = render(reports.a_training(evaluatedRound=evaluated, metrics={"loss": 0.25}))
    assert rows.get("Metric loss") == shown
    assert (rows["Rounds"], rows["Participants"]) == ("3", "north, south")
    assert rows["Differential privacy"] == "none"


@pytest.mark.promise
def test_a_card_states_the_budget_or_whose_epsilon_it_knows():
    privacy = {"budget": {"epsilon": 8, "delta": 1e-5}}
    spec = {"privacy": privacy, "participants": [{"name": "a", "scratch": {"claimName": "a"}}]}
    stated = render(reports.a_training(spec=spec))["Differential privacy"]
    assert "epsilon 8 " in stated
    assert "1e-05" in stated
    assert "1.5 among the last round" in render(None)["Differential privacy"]


@pytest.mark.parametrize(("loaded", "shown"), [("org/model", "org/model"), ("/home/me/m", None)])
def test_an_export_has_a_card_that_names_no_folder(a_training, tmp_path, loaded, shown):
    config = json.dumps({"base_model_name_or_path": loaded, "revision": "c0ffee"})
    folder = a_training().begin(
        {"w": np.ones(3, np.float32)}, files={"adapter_config.json": config}
    )
    assert main.main(["export", str(folder), str(tmp_path / "out")]) == 0
    card = (tmp_path / "out" / "README.md").read_text()
    assert yaml.safe_load(card.split("---\n")[1]).get("base_model") == shown
    assert rows_of(card).get("Revision of the base model") == (shown and "c0ffee")
    assert json.loads((folder / "manifest.json").read_text())["digest"] in card
    (tmp_path / "README.md").write_text("mine")
    model_card.write_card(folder, tmp_path, None, None)
    assert (tmp_path / "README.md").read_text() == "mine"


@pytest.mark.parametrize("is_adapter", [False, True])
def test_an_export_refuses_the_remains_of_another(a_training, tmp_path, is_adapter):
    files = {"adapter_config.json": "{}"} if is_adapter else {}
    folder = a_training().begin({"w": np.ones(3, np.float32)}, files=files)
    own = json.loads((folder / "manifest.json").read_text())

    def a_card(manifest, is_adapter=is_adapter, **kind):
        card = model_card.render_card(manifest, None, (None, None), is_adapter=is_adapter, **kind)
        return {"README.md": card}

    def a_folder(name, texts):
        (out := tmp_path / name).mkdir()
        for file, text in texts.items():
            (out / file).write_text(text)
        return out

    whole = {"model.safetensors": "", "fedtrain-history.json": ""}
    refused = {
        "another round": a_card(MANIFEST),
        "fine-tuned": a_card(MANIFEST, is_fine_tuned=True),
        "another form": a_card(own, not is_adapter),
        "no card": whole if is_adapter else {"adapter_config.json": "{}"},
    }
    for name, texts in refused.items():
        out = a_folder(name, texts)
        with pytest.raises(ValueError, match=next(iter(texts))):
            export.export(folder, out)
        assert {file.name: file.read_text() for file in out.iterdir()} == texts
    assert export.export(folder, a_folder("same", a_card(own))).exists()
    assert export.export(folder, a_folder("own", {"README.md": "mine"})).exists()


def test_the_card_of_a_whole_model_names_the_base_model_that_was_fetched(a_training, tmp_path):
    folder = a_training().begin({"w": np.ones(3, np.float32)})
    fetched = {"hub": "org/model", "commit": "c0ffee", "digest": "blake3:ab"}
    facts = card_facts.collect(reports.a_training(base=fetched), 0)
    model_card.write_card(folder, tmp_path, facts, None)
    rows = rows_of((tmp_path / "README.md").read_text())
    assert (rows["Base model"], rows["Revision of the base model"]) == ("org/model", "c0ffee")


def test_a_card_has_the_recipes_system_prompt_as_text():
    recipe = {"name": "SFT", "data": {"files": ["a"]}, "systemPrompt": "Be brief.\n# <b>Really"}
    spec = {
        "recipe": recipe,
        "model": {"base": {"hub": "org/model"}},
        "trainer": {"image": "recipes"},
        "participants": [{"name": "a", "data": {"claimName": "a"}}],
    }
    origin = card_facts.collect(reports.a_training(spec=spec), 3)
    card = model_card.render_card(MANIFEST, origin, (None, None), is_adapter=False)
    assert card.endswith("\n\n    Be brief.\n    # <b>Really\n")


@pytest.mark.parametrize(
    "text",
    ["<img src=x>", "[a](b)", "https://example.org", "a | b", "`<b>`", "x\n# y", "\x1b[2J", "_a_"],
)
def test_a_value_from_the_coordinator_stays_text(text):
    manifest = {**MANIFEST, "base_model": text, "last_accepted": {text: [3, 1]}}
    origin = TrainingFacts(name="digits", system_prompt=text)
    card = model_card.render_card(manifest, origin, ("org/model", text), is_adapter=True)
    rows = rows_of("\n".join(line for line in card.split("\n") if line.startswith("|")))
    for key in ("Digest of the base model", "Participants", "Revision of the base model"):
        assert re.fullmatch("`[^`|]+`", rows[key])
    assert card.replace("\n", "").isprintable()
    prompt = card.partition("every request:\n\n")[2]
    assert all(line.startswith("    ") for line in prompt.splitlines())


@pytest.mark.parametrize(
    ("architecture", "template"),
    [("T5ForConditionalGeneration", None), ("LlamaForCausalLM", None), ("LlamaForCausalLM", "a")],
)
def test_the_code_sends_the_system_prompt_as_text(a_training, tmp_path, architecture, template):
    prompt = "病 '\"); exit() # {x}\\`\n```\n\x1b[2J\u202e"
    folder = a_training().begin({"w": np.ones(3, np.float32)})
    (tmp_path / "config.json").write_text(json.dumps({"architectures": [architecture]}))
    (tmp_path / "tokenizer_config.json").write_text(json.dumps({"chat_template": template}))
    model_card.write_card(folder, tmp_path, TrainingFacts(name="a", system_prompt=prompt), None)
    code = (tmp_path / "README.md").read_text().split("```")[1].removeprefix("python")
    nodes = list(ast.walk(ast.parse(code)))
    assert prompt in [node.value for node in nodes if isinstance(node, ast.Constant)]
    assert [node.id for node in nodes if isinstance(node, ast.Name)].count("system") == 2
    assert code.replace("\n", "").isprintable()
