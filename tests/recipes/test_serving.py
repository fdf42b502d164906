"""An export of SFT has what a server needs to build the trained prompt, and to stop."""

import argparse
import contextlib
import json

import pytest
import tokenizers
import transformers

from fedoperator.api.recipe import Recipe
from fedoperator.rounds.model.recipe_settings import RecipeSettings
from fedtrain.cards.card_code import choose_code
from fedtrain.cards.card_serving import describe_serving
from fedtrain.cards.export_files import describe_export
from fedtrain.contract import RECIPE_FILE, SERVING_FILE
from fedtrain.errors import ContractError
from fedtrain.files import model_config
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.prediction.models import load_recipe
from fedtrain.recipes.prediction.settings import read_settings
from fedtrain.recipes.sft import recipe
from fedtrain.recipes.sft.serving import create_serving_files
from fedtrain.recipes.sft.template import ChatTemplate, write_plain_template
from fedtrain.recipes.sft.thinking import apply_thinking, find_default_thinking
from fedtrain.recipes.training.context import TaskContext
from tests.support.recipes.parts import create_encoder
from tests.support.recipes.serving import export_with_card, read_command, save_chat_model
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

CHAT = a_chat("fever\n", "rest", "cough", "tea", system="Be brief.")
NO_FLAGS = dict.fromkeys(["recipe_file", "text", "label", "max_length", "max_new_tokens"])
NO_FLAGS |= {"system_prompt": None, "column": []}


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()


def a_sentencepiece_tokenizer():
    """As Llama 2's does, it puts a space before a text, but not after a special token."""
    pieces = ["<unk>", "<s>", "</s>", "▁", "\n", ".", "B", *"abcdefghijklmnopqrstuvwxyz"]
    backend = tokenizers.Tokenizer(tokenizers.models.BPE({p: n for n, p in enumerate(pieces)}, []))
    backend.pre_tokenizer = tokenizers.pre_tokenizers.Metaspace(prepend_scheme="first")
    backend.post_processor = tokenizers.processors.TemplateProcessing(
        single="<s> $A", special_tokens=[("<s>", 1)]
    )
    return transformers.PreTrainedTokenizerFast(
        tokenizer_object=backend, bos_token="<s>", eos_token="</s>"
    )


def list_trained_prompts(tokenizer):
    return [prompt for prompt, _ in list_answers(encode(an_encoder(tokenizer), messages=CHAT))]


def list_served_prompts(tokenizer):
    chats = CHAT[:2], CHAT[:4]
    return [tokenizer.apply_chat_template(c, add_generation_prompt=True).input_ids for c in chats]


def an_export(folder, template, facts=None, architecture="LlamaForCausalLM"):
    files = {RECIPE_FILE: {}, "config.json": {"architectures": [architecture]}}
    for name, content in (files | {SERVING_FILE: facts}).items():
        (folder / name).write_text(json.dumps(content))
    if template:
        (folder / "chat_template.jinja").write_text(template)
    return folder


@pytest.mark.parametrize("kind", ["no BOS", "BOS", "SentencePiece"])
def test_the_plain_template_gives_the_trained_tokens(kind):
    tokenizer = a_chat_tokenizer(None, adds_bos=kind == "BOS")
    if kind == "SentencePiece":
        tokenizer = a_sentencepiece_tokenizer()
    trained = list_trained_prompts(tokenizer)
    tokenizer.chat_template = write_plain_template(tokenizer)
    assert list_served_prompts(tokenizer) == trained


@pytest.mark.thorough
def test_a_model_without_a_template_is_exported_with_the_plain_one(site):
    save_chat_model(site, base := a_chat_tokenizer(None, adds_bos=True))
    exported = transformers.AutoTokenizer.from_pretrained(export_with_card(site))
    assert list_served_prompts(exported) == list_trained_prompts(base)
    assert "chat_template.jinja" in read_command(site.base.with_name("out"), "llama-server")
    assert not ChatTemplate(exported).source, "predict reads records as the training did"


@pytest.mark.thorough
def test_a_training_that_began_without_the_plain_template_continues(site):
    save_chat_model(site, a_chat_tokenizer(None))
    with site.patch.context() as earlier:  # as versions before 0.6.0 made the initial model
        earlier.setattr(recipe, "create_serving_files", lambda *_: {})
        out = export_with_card(site)
    site.run(task := site.task(steps=1))
    assert site.update(task).any()
    assert "/v1/completions" in (out / "README.md").read_text()


@pytest.mark.parametrize(
    ("name", "thinks"),
    [("qwen3", True), ("qwen3_5_nothink", False), ("gemma4", False), ("smollm2", None)],
)
def test_a_template_shows_whether_it_thinks(name, thinks):
    assert find_default_thinking(a_chat_tokenizer(read_template(name))) is thinks


@pytest.mark.thorough
def test_the_card_switches_thinking_off_and_names_the_stop_token(site):
    tokenizer = a_chat_tokenizer(read_template("qwen3_5_nothink"))
    save_chat_model(site, tokenizer, "<|im_end|>")
    out = export_with_card(site)
    stop = f"tokenizer.ggml.eot_token_id=int:{tokenizer.convert_tokens_to_ids('<|im_end|>')}"
    assert read_command(out, "llama-server")[-4:] == ["--reasoning", "off", "--override-kv", stop]
    assert '{"enable_thinking": false}' in read_command(out, "vllm")


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("name", "thinking", "flag"),
    [("qwen3", "Disabled", "off"), ("qwen3_5_nothink", "Enabled", "on")],
)
def test_training_prediction_and_card_agree_on_thinking(site, name, thinking, flag):
    save_chat_model(site, base := a_chat_tokenizer(read_template(name)))
    out = export_with_card(site, f"--thinking={thinking}")
    chat, options = a_chat("Your question", "rest"), {"add_generation_prompt": True}
    wanted = base.apply_chat_template(chat[:1], enable_thinking=flag == "on", **options).input_ids
    assert wanted != base.apply_chat_template(chat[:1], **options).input_ids

    exported = describe_export(out)
    settings = read_settings(exported, argparse.Namespace(**NO_FLAGS))
    loaded = load_recipe(exported, settings, None, bf16=False)
    encoder = create_encoder(loaded, DataOptions(files=()))
    assert list_answers(encode(encoder, messages=chat))[0][0] == wanted
    with contextlib.chdir(out):
        exec(choose_code(out).replace("max_new_tokens=256", "max_new_tokens=1"), names := {})
    assert names["inputs"].input_ids.tolist() == [wanted]
    assert names["tokenizer"].chat_template == base.chat_template
    assert read_command(out, "llama-server")[-2:] == ["--reasoning", flag]


@pytest.mark.parametrize(
    ("template", "thinking", "has_encoder"),
    [
        (None, "Enabled", False),
        ("smollm2", "Disabled", False),
        ("qwen3", "Enabled", True),
        ("qwen3", "On", False),
    ],
)
def test_thinking_that_would_have_no_effect_is_refused(template, thinking, has_encoder):
    tokenizer = a_chat_tokenizer(template and read_template(template))
    with pytest.raises(ContractError, match=r"recipe\.thinking") as caught:
        apply_thinking(tokenizer, thinking, has_encoder=has_encoder)
    assert caught.value.reason == "BadRecipe"


def test_thinking_reaches_the_settings_of_an_export():
    arguments = Recipe(name="SFT", data={"files": ["a"]}, thinking="Disabled").build_arguments(
        None, lora=False
    )
    assert RecipeSettings.select("SFT", arguments, {}).arguments == ["--thinking=Disabled"]


@pytest.mark.parametrize(
    ("name", "parser"),
    [
        ("qwen2_5", "hermes"),
        ("qwen3", "hermes"),
        ("qwen3_5_think", "qwen3_coder"),
        ("llama3_1", "llama3_json"),
        ("gemma4", "gemma4"),
        ("gptoss", "openai"),
        ("mistral_medium_3_5", "mistral"),
    ],
)
def test_the_card_names_the_parser_for_tool_calls(tmp_path, name, parser):
    text = describe_serving(an_export(tmp_path, read_template(name)))
    assert f"--enable-auto-tool-choice --tool-call-parser {parser}\n" in text


@pytest.mark.parametrize(
    ("name", "note"),
    [("llama3_1", "a date"), ("glm4moe", "for this family"), ("gemma4", "only on request")],
)
def test_the_card_says_what_its_commands_cannot_settle(tmp_path, name, note):
    assert note not in describe_serving(an_export(tmp_path, CHATML))
    assert note in describe_serving(an_export(tmp_path, read_template(name)))


@pytest.mark.parametrize(
    ("template", "advice"),
    [
        (read_template("qwen3"), "--reasoning-parser qwen3"),
        (read_template("deepseek_r1_distill"), "the `--reasoning-parser` for this family"),
        # As SmolLM3's does, this one thinks by default, but writes no thought into a plain answer.
        ("{% if enable_thinking is false %}No <think>{% endif %}" + CHATML, None),
    ],
    ids=["on request", "always", "no empty thought"],
)
def test_only_a_model_that_ends_its_thought_gets_a_reasoning_parser(tmp_path, template, advice):
    tokenizer = a_chat_tokenizer(template)
    files = create_serving_files(tokenizer, [tokenizer.eos_token_id], TaskContext())
    text = describe_serving(an_export(tmp_path, template, json.loads(files[SERVING_FILE])))
    assert advice in text if advice else "--reasoning-parser" not in text


def test_an_imported_export_keeps_what_servers_need(tmp_path):
    assert SERVING_FILE in model_config.read_from_checkpoint(an_export(tmp_path, CHATML, {}))


def test_no_text_of_an_export_becomes_a_command(tmp_path):
    facts = {"thinksByDefault": "INJECTED", "stopToken": "1; INJECTED"}
    usual = describe_serving(an_export(tmp_path, CHATML))
    assert describe_serving(an_export(tmp_path, CHATML + "INJECTED", facts)) == usual


def test_an_encoder_decoder_model_gets_no_commands(tmp_path):
    assert (
        describe_serving(an_export(tmp_path, None, architecture="T5ForConditionalGeneration"))
        is None
    )


QWEN3_VL = {"size": {"longest_edge": 512**2}, "patch_size": 16, "merge_size": 2}
QWEN2_VL = {"max_pixels": 448**2, "patch_size": 14, "merge_size": 2}


@pytest.mark.parametrize(
    ("file", "config", "is_limited"),
    [
        ("processor_config.json", {"image_processor": QWEN3_VL}, True),
        ("preprocessor_config.json", QWEN2_VL, True),
        ("preprocessor_config.json", {"size": {"longest_edge": 512}}, False),
        ("preprocessor_config.json", QWEN2_VL | {"max_pixels": "INJECTED"}, False),
        ("preprocessor_config.json", QWEN2_VL | {"patch_size": 0}, False),
    ],
)
def test_llama_cpp_gets_the_tower_and_the_trained_image_size(tmp_path, file, config, is_limited):
    (tmp_path / file).write_text(json.dumps(config))
    assert "mmproj" not in describe_serving(an_export(tmp_path, CHATML))
    (tmp_path / RECIPE_FILE).write_text(json.dumps({"arguments": ["--images"]}))
    commands = describe_serving(tmp_path).split("```")[1]
    assert "convert_hf_to_gguf.py . --mmproj --outfile mmproj.gguf\n" in commands
    limit = " \\\n  --image-max-tokens 256" if is_limited else ""
    assert commands.endswith(f"--mmproj mmproj.gguf{limit}\n")
