"""Rewrites an export's config and tokenizer so that they mean the same to older readers.

Transformers 5 has renamed some settings. Transformers 4, and the converters and servers that build
on it, fail on the new names or silently take a default. Transformers 5 still reads the old ones.
"""

import json
import posixpath
from collections.abc import Mapping
from typing import Any

from fedtrain.files.model_config import parse_object

_THETA_NAMES = {
    "gpt_neox": "rotary_emb_base",
    "gpt_neox_japanese": "rotary_emb_base",
}
_LAYER_THETA_NAMES = {
    "gemma3_text": ("rope_theta", "rope_local_base_freq"),
    "gemma3n_text": ("rope_theta", "rope_local_base_freq"),
    "modernbert": ("global_rope_theta", "local_rope_theta"),
    "modernbert-decoder": ("global_rope_theta", "local_rope_theta"),
    "olmo3": ("rope_theta", "rope_theta"),
}
"""Transformers 4's names for the thetas of the layers with full and with sliding attention."""


def rewrite_texts(texts: Mapping[str, str]) -> dict[str, str]:
    """An export's texts, by their relative paths, with the settings that older readers need."""
    rewritten = dict(texts)
    for path, text in texts.items():
        folder, name = posixpath.split(path)
        if name == "config.json":
            changed = _add_rope_keys(before := parse_object(text))
            if needs_own_head(before):
                changed["tie_word_embeddings"] = False
        elif name == "tokenizer_config.json":
            tokenizer = parse_object(texts.get(posixpath.join(folder, "tokenizer.json"), ""))
            changed = _rewrite_tokenizer_config(before := parse_object(text), tokenizer)
        else:
            continue
        if changed != before:
            rewritten[path] = json.dumps(changed, indent=2, sort_keys=True) + "\n"
    return rewritten


def needs_own_head(config: Mapping[str, Any]) -> bool:
    """Whether this is a T5 that does not scale its decoder's output, such as Flan-T5.

    Transformers 5 calls every T5 tied, and unties it if the files have a different output layer.
    Transformers 4 takes that at its word, and also scales the output of a tied model.
    """
    if config.get("model_type") == "mt5":  # Transformers 5 never scales this one.
        return not str(config.get("transformers_version", "4.")).startswith("4.")
    return config.get("scale_decoder_outputs") is False


def _add_rope_keys(config: dict[str, Any]) -> dict[str, Any]:
    """Repeat `rope_parameters` under the old names, also in nested configs like `text_config`."""
    config = {k: _add_rope_keys(v) if isinstance(v, dict) else v for k, v in config.items()}
    rope, kind = config.get("rope_parameters"), str(config.get("model_type"))
    if not isinstance(rope, dict):
        return config
    if "rope_theta" in rope:
        return config | _split_rope(rope, _THETA_NAMES.get(kind, "rope_theta"), kind)
    full, sliding = rope.get("full_attention"), rope.get("sliding_attention")
    if kind in _LAYER_THETA_NAMES and isinstance(full, dict) and isinstance(sliding, dict):
        full_name, sliding_name = _LAYER_THETA_NAMES[kind]
        return (
            config | {sliding_name: sliding.get("rope_theta")} | _split_rope(full, full_name, kind)
        )
    return config


def _split_rope(rope: Mapping[str, Any], theta_name: str, kind: str) -> dict[str, Any]:
    scaling = dict(rope)
    keys = {theta_name: scaling.pop("rope_theta", None)}
    if (fraction := scaling.pop("partial_rotary_factor", None)) is not None:
        keys["rotary_pct" if kind in _THETA_NAMES else "partial_rotary_factor"] = fraction
    if scaling in ({}, {"rope_type": "default"}):
        return keys
    if kind in ("phi3", "phi4_multimodal"):  # Their configs accept exactly three keys.
        scaling["type"] = scaling.pop("rope_type", scaling.get("type"))
        scaling.pop("original_max_position_embeddings", None)
    return keys | {"rope_scaling": scaling}


def _rewrite_tokenizer_config(config: dict[str, Any], tokenizer: dict[str, Any]) -> dict[str, Any]:
    if "backend" not in config:  # Only Transformers 5 writes this key.
        return config
    config = dict(config)
    if isinstance(config.get("extra_special_tokens"), list):
        config["additional_special_tokens"] = config.pop("extra_special_tokens")
    if named := config.get("model_specific_special_tokens"):
        config["extra_special_tokens"] = named
    if config.get("tokenizer_class") == "TokenizersBackend":
        config["tokenizer_class"] = "PreTrainedTokenizerFast"
        # Transformers 4 would also return token_type_ids, which language models refuse.
        config.setdefault("model_input_names", ["input_ids", "attention_mask"])
    if config.get("tokenizer_class") == "LlamaTokenizer" and config.get("add_prefix_space") is True:
        # That is the default, but naming it makes Transformers 4 ignore tokenizer.json.
        del config["add_prefix_space"]
    try:
        return _read_tokenizer(tokenizer, config) | config
    except KeyError, TypeError, AttributeError:  # A script may publish any text under this name.
        return config


def _read_tokenizer(tokenizer: dict[str, Any], config: dict[str, Any]) -> dict[str, Any]:
    """The settings that Transformers 5 keeps only in tokenizer.json."""
    added = {
        str(token["id"]): {key: value for key, value in token.items() if key != "id"}
        for token in tokenizer["added_tokens"]
    }
    settings: dict[str, Any] = {"added_tokens_decoder": added}
    processor = tokenizer["post_processor"] or {"single": [{}]}
    if "single" in processor:
        # The classes of Llama and Gemma replace the template with one that these two describe.
        marks = [piece.get("SpecialToken", {}).get("id", "") for piece in processor["single"]]
        settings["add_bos_token"] = marks[0] == config.get("bos_token")
        settings["add_eos_token"] = marks[-1] == config.get("eos_token")
    return settings
