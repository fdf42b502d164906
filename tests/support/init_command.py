"""Runs `fedtrain init` in an empty folder, with the SDK's programs in this process.

The default language models have a tokenizer of bytes, so that `init` previews them as for a user.
"""

import json
from pathlib import Path

import pytest
import yaml

from fedoperator.cli import main, sdk
from fedoperator.cli.commands.init import document
from fedtrain.files import hub_download
from fedtrain.recipes.splitting import __main__ as program
from fedtrain.recipes.splitting import preview
lazy from tests.support.recipes import templates


def run_in_process(name, folder):
    return (preview if name == preview.__name__ else program).main(Path(folder))


def save_model(template=None, folder=Path("model"), **config):
    """A model's folder without weights, whose tokens are bytes."""
    templates.a_chat_tokenizer(template or templates.CHATML).save_pretrained(folder)
    settings = {"model_type": "llama", "hidden_size": 2048, "max_position_embeddings": 8192}
    (folder / "config.json").write_text(json.dumps(settings | config))
    return f"--model={folder}"


def stay_offline(name, _):
    raise hub_download.FetchError(hub_download.FAILED, f"fetching {name} failed")


def fetch_language_model(name, folder):
    """No other model is on this Hub, and `init` needs none of the default encoders."""
    widths = {document.GENERATORS[True]: 576, document.GENERATORS[False]: 896}
    if name not in widths:
        return stay_offline(name, folder)
    save_model(folder=folder, hidden_size=widths[name])
    return folder


def stay_in_process(patch):
    patch.setattr(sdk, "run", run_in_process)
    patch.setattr(hub_download, "fetch_without_weights", fetch_language_model)


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    stay_in_process(monkeypatch)


@pytest.fixture
def offline(monkeypatch):
    monkeypatch.setattr(hub_download, "fetch_without_weights", stay_offline)


@pytest.fixture
def init(capsys):
    def run(*words, code=0):
        ended = main.main(["init", *words])
        printed = capsys.readouterr()
        assert ended == code, printed.err
        return printed.err if code else printed.out

    return run


def read_spec():
    return yaml.safe_load(Path("federation.yaml").read_bytes())["spec"]


def read_records():
    """(participant, train or test, record) for all that was written."""
    return [
        (path.parent.name, path.stem, json.loads(line))
        for path in sorted(Path("data").glob("*/*.jsonl"))
        for line in path.read_bytes().splitlines()
    ]
