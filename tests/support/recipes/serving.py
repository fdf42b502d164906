"""Builds a base model with a given chat template, and exports what SFT makes of it."""

import re
import shlex
from pathlib import Path

import transformers

from fedtrain.cards import model_card, recipe_file
from fedtrain.export import export
from tests.support.recipes.sft import SIZES, Site


def save_chat_model(site: Site, tokenizer, *stops: str) -> None:
    """`stops` are the tokens besides EOS that the model's generation config lists."""
    numbers = tokenizer.convert_tokens_to_ids([tokenizer.eos_token, *stops])
    sizes = SIZES | {"vocab_size": len(tokenizer), "hidden_size": 32, "num_attention_heads": 4}
    config = transformers.LlamaConfig(**sizes, eos_token_id=numbers)
    transformers.set_seed(0)
    transformers.LlamaForCausalLM(config).save_pretrained(site.base)
    (site.base / "chat_template.jinja").unlink()
    tokenizer.save_pretrained(site.base)


def export_with_card(site: Site, *words: str) -> Path:
    """Export the initial model of a training with these arguments."""
    site.begin(*words)
    model, out = site.exchange.root / site.exchange.model.path, site.base.with_name("out")
    export(model, out)
    recipe_file.write_settings(model, out, {"arguments": list(words)})
    model_card.write_card(model, out, None, None)
    return out


def read_command(out: Path, program: str) -> list[str]:
    """The words with which the card starts `program`."""
    card = (out / model_card.FILE).read_text().replace("\\\n", "")
    return shlex.split(re.search(f"^{program} .*", card, re.M)[0])
