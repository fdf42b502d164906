"""Chooses the lines of Python with which a model card shows how to open its export.

At a site the export's files come from the coordinator, so they only select among fixed lines, and
none of their text becomes code. The system prompt becomes a string literal. To add a kind of model,
add a case to `choose_code`.
"""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fedtrain.cards.export_files import (
    as_dict,
    list_arguments,
    read_object,
    read_template,
    read_thinking,
)
from fedtrain.contract import HEAD_CONFIG_FILE, RECIPE_FILE, RECIPES, choose_answer_length

_FOLDER = 'folder = "."  # the folder of this card'
_LENGTH_OPTION = re.compile("--max-new-tokens=([0-9]{1,9})")
_STRATEGIES = ("simple", "first", "average", "max")
_TENSOR_FILES = ("model.safetensors", "adapter_model.safetensors")

_TENSORS = """\
from safetensors.numpy import load_file

{folder}
tensors = load_file(f"{{folder}}/{file}")"""

_SENTENCES = f"""\
from sentence_transformers import SentenceTransformer

{_FOLDER}
model = SentenceTransformer(folder)
print(model.encode(["Your text"]))"""

_FROZEN = f"""\
import json
from pathlib import Path

from sentence_transformers import SentenceTransformer

{_FOLDER}
model = SentenceTransformer(folder)
labels = json.loads(Path(folder, "labels.json").read_text())
"""
_FROZEN_ONE = 'print(labels[model.encode("Your text").argmax()])'
_FROZEN_SEVERAL = (
    'print([label for label, logit in zip(labels, model.encode("Your text")) if logit > 0])'
)
_HEAD_ONLY = """\
# This is only the head. Join it with its base model, and see the card of that export:
#     fedtrain export THIS_FOLDER OUT [--base FOLDER]"""

_BASE = """\
adapter = peft.PeftConfig.from_pretrained(folder)
{config}base = {auto}.from_pretrained(
    adapter.base_model_name_or_path, revision=adapter.revision{options}
)
model = peft.PeftModel.from_pretrained(base, folder)"""

_GREEDY = """\
tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
# Decode greedily, as the scores did. The saved settings may sample, or add beams and penalties.
saved = {saved}
{owner}.generation_config = transformers.GenerationConfig(
    do_sample=False,
    max_new_tokens={length},
    eos_token_id=saved.eos_token_id,
    pad_token_id=saved.pad_token_id,{further}
)"""
_CHAT = """\
messages = [{system}{{"role": "user", "content": "Your question"}}]
inputs = tokenizer.apply_chat_template(
    messages, add_generation_prompt=True, return_dict=True, return_tensors="pt"{thinking}
)"""
_PROMPT = 'inputs = tokenizer({text}, return_tensors="pt", return_token_type_ids=False)'
_ROOM = """\
# The prompt and the answer must fit into the model's context.
room = {positions} - inputs["input_ids"].shape[1]"""
_CONTINUE = """\
output = model.generate(**inputs{limit})[0, inputs["input_ids"].shape[1] :]
print(tokenizer.decode(output, skip_special_tokens=True))"""
_START = "\n    decoder_start_token_id=model.config.decoder_start_token_id,"
_ANSWER = """\
output = model.generate(**inputs)[0]
print(tokenizer.decode(output, skip_special_tokens=True))"""
_ANSWER_AFTER_BOS = """\
# BART's answer begins with the BOS token, which it must not repeat.
bos = tokenizer.bos_token_id
begun = inputs["input_ids"].new_tensor([[model.config.decoder_start_token_id, bos]])
output = model.generate(**inputs, decoder_input_ids=begun, suppress_tokens=[bos])[0]
print(tokenizer.decode(output, skip_special_tokens=True))"""
_TEXT_TO_TEXT = tuple(f"{name}ForConditionalGeneration" for name in ("T5", "Bart", "Pegasus"))
"""Models for speech and images have the same suffix, so their family counts too."""


def choose_code(export: Path, system_prompt: str | None = None) -> str | None:
    """The code that opens the export in the folder `export`, or None if it has no known files."""
    adapter = read_object(export / "adapter_config.json")
    config = read_object(export / ("base_config.json" if adapter else "config.json"))
    names = config.get("architectures")
    architecture = str(names[0]) if isinstance(names, list) and names else ""
    task = adapter.get("task_type")
    if (export / HEAD_CONFIG_FILE).exists():
        return _HEAD_ONLY
    if (export / "modules.json").exists() and (export / "labels.json").exists():
        is_multi = config.get("problem_type") == "multi_label_classification"
        return _FROZEN + (_FROZEN_SEVERAL if is_multi else _FROZEN_ONE)
    if (export / "modules.json").exists():
        return _SENTENCES
    if not (architecture or task == "CAUSAL_LM"):
        files = (name for name in _TENSOR_FILES if (export / name).exists())
        return next((_TENSORS.format(folder=_FOLDER, file=name) for name in files), None)
    is_multimodal = "text_config" in config and architecture.endswith("ForConditionalGeneration")
    writes_text = task == "CAUSAL_LM" or (is_multimodal and (export / RECIPE_FILE).exists())
    if writes_text or architecture.endswith(("ForCausalLM", "LMHeadModel")):
        auto = "AutoModelForImageTextToText" if is_multimodal else "AutoModelForCausalLM"
        length = _find_length(export)
        use = [
            _decode_greedily(export, length, is_adapter=bool(adapter)),
            *_build_prompt(export, system_prompt),
            *_continue_prompt(length, config),
        ]
        config = {}  # A language model needs no other config than that of its base model.
    elif architecture.endswith(_TEXT_TO_TEXT):
        length = _fit_into_decoder(_find_length(export), config)
        auto, config = "AutoModelForSeq2SeqLM", {}
        use = [
            _decode_greedily(export, length, is_adapter=bool(adapter), further=_START),
            *_define_system(system_prompt),
            _PROMPT.format(text=r'system + "\nYour text"' if system_prompt else '"Your text"'),
            _ANSWER_AFTER_BOS if architecture.startswith("Bart") else _ANSWER,
        ]
    elif architecture.endswith("ForSequenceClassification"):
        auto, use = "AutoModelForSequenceClassification", _classify(config)
    elif architecture.endswith("ForTokenClassification"):
        auto, use = "AutoModelForTokenClassification", _tag(config)
    else:
        auto, use = None, []
    if use and any(word.startswith("--column=context=") for word in list_arguments(export)):
        use.insert(0, "# In training, the context followed the text after an empty line.")
    has_tokenizer = (export / "tokenizer_config.json").exists()
    imports = ["import peft", "import transformers"] if adapter else ["import transformers"]
    load = _load_adapter(auto, config) if adapter else _load_model(auto)
    return "\n".join([*imports, "", _FOLDER, *load, *(use if has_tokenizer else [])])


def _load_model(auto: str | None) -> list[str]:
    config = [] if auto else ["config = transformers.AutoConfig.from_pretrained(folder)"]
    return [*config, f"model = {_name_class(auto)}.from_pretrained(folder)"]


def _load_adapter(auto: str | None, config: Mapping[str, Any]) -> list[str]:
    """AutoPeftModel and `pipeline` would take the base model's config, which lacks the labels."""
    lines, options = "", ""
    if config:
        lines = 'config = transformers.AutoConfig.from_pretrained(f"{folder}/base_config.json")\n'
        options = ",\n    config=config, ignore_mismatched_sizes=True,  # the adapter has the head"
    if "quantization_config" in config:
        lines += "del config.quantization_config  # the training quantized the base model\n"
    return [_BASE.format(config=lines, auto=_name_class(auto), options=options)]


def _name_class(auto: str | None) -> str:
    return f"transformers.{auto}" if auto else "getattr(transformers, config.architectures[0])"


def _decode_greedily(export: Path, length: int, *, is_adapter: bool, further: str = "") -> str:
    saved = "model.generation_config"
    if is_adapter and (export / "generation_config.json").exists():
        # It has the token that ends an answer, and PEFT does not load it.
        saved = "transformers.GenerationConfig.from_pretrained(folder)"
    owner = "base" if is_adapter else "model"
    return _GREEDY.format(saved=saved, owner=owner, length=length, further=further)


def _find_length(export: Path) -> int:
    """The most tokens that `fedtrain predict` would give an answer."""
    option = next(filter(None, map(_LENGTH_OPTION.fullmatch, list_arguments(export))), None)
    max_length = as_dict(read_object(export / RECIPE_FILE).get("parameters")).get("maxLength")
    if type(max_length) is not int:
        max_length = RECIPES["SFT"].settings["maxLength"]
    return choose_answer_length(int(option[1]) if option else None, max_length)


def _fit_into_decoder(length: int, config: Mapping[str, Any]) -> int:
    """BART and Pegasus fail beyond their last position, and up to two tokens precede an answer."""
    positions = config.get("max_position_embeddings")
    return min(length, positions - 2) if type(positions) is int else length


def _continue_prompt(length: int, config: Mapping[str, Any]) -> list[str]:
    """GPT-2 fails beyond its last position, so an answer that may fill the context gets a limit."""
    positions = config.get("max_position_embeddings", config.get("n_positions"))
    if type(positions) is not int or length <= positions // 2:
        return [_CONTINUE.format(limit="")]
    limit = f", max_new_tokens=min({length}, room)"
    return [_ROOM.format(positions=positions), _CONTINUE.format(limit=limit)]


def _define_system(prompt: str | None) -> list[str]:
    """Without backticks and line breaks, the literal cannot end the card's code block either."""
    return ["system = " + repr(prompt).replace("`", r"\x60")] if prompt else []


def _build_prompt(export: Path, system_prompt: str | None) -> list[str]:
    if read_template(export):
        system = '{"role": "system", "content": system}, ' if system_prompt else ""
        thinks = read_thinking(export)
        thinking = "" if thinks is None else f",\n    enable_thinking={thinks}"
        prompt = _CHAT.format(system=system, thinking=thinking)
    else:  # Without a template, the recipe ends each message with a line break.
        text = r'"Your text\n"' if (export / RECIPE_FILE).exists() else '"Your text"'
        prompt = _PROMPT.format(text=r'system + "\nYour text\n"' if system_prompt else text)
    return [*_define_system(system_prompt), prompt]


def _classify(config: Mapping[str, Any]) -> list[str]:
    create = 'classify = transformers.pipeline("text-classification", model, tokenizer=folder)'
    if config.get("problem_type") != "multi_label_classification":
        return [create, 'print(classify("Your text", truncation=True))']
    return [
        create,
        'scores = classify("Your text", truncation=True, top_k=None)',
        'print([one["label"] for one in scores if one["score"] > 0.5])',
    ]


def _tag(config: Mapping[str, Any]) -> list[str]:
    """The recipe stores how it read long texts, so that the pipeline finds the same entities."""
    stored = as_dict(as_dict(config.get("task_specific_params")).get("token-classification"))
    strategy = next((s for s in _STRATEGIES if s == stored.get("aggregation_strategy")), "simple")
    length, stride = (
        f", {name}={stored[name]}" if type(stored.get(name)) is int else ""
        for name in ("model_max_length", "stride")
    )
    return [
        f"tokenizer = transformers.AutoTokenizer.from_pretrained(folder{length})",
        "tag = transformers.pipeline(",
        '    "token-classification", model, tokenizer=tokenizer,',
        f'    aggregation_strategy="{strategy}"{stride},',
        ")",
        'print(tag("Your text"))',
    ]
