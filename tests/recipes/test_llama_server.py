"""llama-server, started as the model card says, evaluates the tokens that the training used."""

import json
import os
import re
import shutil
import subprocess

import pytest

from fedtrain.recipes.sft.thinking import apply_thinking
from tests.support.recipes.llama_server import ask, serve, write_gguf
from tests.support.recipes.serving import export_with_card, save_chat_model
from tests.support.recipes.sft import Site
from tests.support.recipes.templates import (
    CHATML,
    a_chat,
    a_chat_tokenizer,
    an_encoder,
    encode,
    list_answers,
    read_template,
)

pytestmark = [pytest.mark.release, pytest.mark.usefixtures("llama_cpp")]

CHAT = a_chat("fever", "rest", "cough", "tea", system="Be brief.")
PARAMETERS = {"type": "object", "properties": {"ward": {"type": "string", "description": "A ward"}}}
TOOL = {"name": "count_beds", "description": "Counts free beds", "parameters": PARAMETERS}


@pytest.fixture(scope="module")
def llama_cpp(tmp_path_factory):
    """Add conda-forge's llama-server to the PATH, unless there is one."""
    with pytest.MonkeyPatch.context() as patch:
        if shutil.which("llama-server") is None:
            if shutil.which("micromamba") is None:
                pytest.skip("micromamba is not installed")
            prefix = tmp_path_factory.mktemp("conda") / "llama"
            create = ["micromamba", "create", "-y", "-q", "-p", prefix, "--override-channels"]
            subprocess.run([*create, "-c", "conda-forge", "llama.cpp"], check=True, timeout=900)
            patch.setenv("PATH", f"{os.environ['PATH']}{os.pathsep}{prefix / 'bin'}")
        yield


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def hide_date(text):
    return re.sub(r"Today Date: \d\d \w{3} \d{4}", "", text)


@pytest.mark.parametrize(
    ("name", "adds_bos", "has_tools", "thinking"),
    [
        (None, False, False, None),
        (None, True, False, None),
        ("smollm2", False, False, None),
        ("llama3_1", True, True, None),
        ("qwen3", False, True, None),
        ("qwen3", False, True, "Disabled"),
        ("qwen3_5_nothink", False, True, None),
        ("qwen3_5_nothink", False, True, "Enabled"),
    ],
)
def test_the_server_evaluates_the_trained_prompt(site, name, adds_bos, has_tools, thinking):
    base = a_chat_tokenizer(name and read_template(name), adds_bos=adds_bos)
    save_chat_model(site, base)
    write_gguf(out := export_with_card(site, *([f"--thinking={thinking}"] if thinking else [])))
    encoder = an_encoder(apply_thinking(base, thinking, has_encoder=False), max_length=4096)
    offers = [{}, {"tools": [{"type": "function", "function": TOOL}]}] if has_tools else [{}]
    with serve(out) as url:
        for offer in offers:
            columns = {name: json.dumps(value) for name, value in offer.items()}
            answers = list_answers(encode(encoder, messages=CHAT, **columns))
            for (trained, _), end in zip(answers, (2, 4), strict=True):
                reply = ask(
                    url, messages=CHAT[:end], max_tokens=1, logit_bias=[["a", 100]], **offer
                )
                assert hide_date(reply["__verbose"]["prompt"]) == hide_date(base.decode(trained))
                assert reply["usage"]["prompt_tokens"] == len(trained)


def test_the_server_stops_at_a_token_that_only_the_generation_config_lists(site):
    base = a_chat_tokenizer(CHATML.replace("<|im_end|>", "<|done|>"), "<|done|>")
    save_chat_model(site, base, "<|done|>")
    write_gguf(out := export_with_card(site))
    forced = [[base.convert_tokens_to_ids("<|done|>"), 100]]
    with serve(out) as url:
        reply = ask(url, messages=CHAT[:2], max_tokens=5, logit_bias=forced)
    assert reply["choices"][0]["finish_reason"] == "stop"
