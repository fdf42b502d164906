"""Decides from the base model alone which tokens end an answer, so that all participants agree.

An answer ends with a token at which the base model's own files stop generation. Listing another one
in the export would not be enough, because PEFT takes an adapter's stop tokens from its base model,
and a conversion for llama.cpp takes EOS from the tokenizer.
"""

import contextlib
from collections.abc import Sequence
from typing import Any

import torch
from torch.nn import functional

from fedtrain.contract import SCHEMA_FILE
from fedtrain.errors import ContractError
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.files.model_config import parse_object
from fedtrain.log import log
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.record_types import UnusableRecord, try_record
from fedtrain.recipes.settings import Settings
from fedtrain.recipes.sft.template import MADE_UP_CONVERSATIONS
from fedtrain.recipes.sft.tokens import ChatTokenizer
from fedtrain.recipes.sft.turns import Turn
from fedtrain.recipes.training.context import TaskContext

_TWINS = 0.999
"""The cosine above which the output layer cannot tell two tokens apart. For `<|im_end|>` and its
nearest token it is 0.9999 in SmolLM2-135M, which never saw it, and 0.991 in the Instruct model."""
_ROWS_AT_ONCE = 4096


def find_stops(model: Any, tokenizer: Tokenizer) -> list[int]:
    """Return the tokens that stop generation and that the model has learned, EOS first."""
    added = set(tokenizer.get_added_vocab().values())
    listed = [number for number in list_stops(model) if number in added]
    weight = model.get_output_embeddings().weight
    known = [n for n in dict.fromkeys([tokenizer.eos_token_id, *listed]) if n < len(weight)]
    return _select_trained(weight, known)


def export_eos(model: Any, tokenizer: Tokenizer) -> None:
    """Add the tokenizer's EOS token to the generation config, which is exported with the model."""
    if tokenizer.eos_token_id not in (listed := list_stops(model)):
        model.generation_config.eos_token_id = [*listed, tokenizer.eos_token_id]


def make_up_answers(tokenizer: Tokenizer, stops: Sequence[int]) -> list[tuple[str, int]]:
    """The learned text and the stop token of each kind of answer that the template can write."""
    chat = ChatTokenizer(tokenizer, DataOptions(files=()), stops)

    def write(turns: Sequence[Turn]) -> tuple[str, int]:
        return chat.write_answer(turns, chat.template.render_prompt(turns[:-1]))

    # An unfit template may serve for plain texts; otherwise, reading the records reports its fault.
    with contextlib.suppress(ContractError):
        chat.template.check()
        answers = (try_record(write, turns) for turns in MADE_UP_CONVERSATIONS)
        return [answer for answer in answers if not isinstance(answer, UnusableRecord)]
    return []


def choose_trained_rows(
    model: Any, tokenizer: Tokenizer, settings: Settings, context: TaskContext, stops: Sequence[int]
) -> dict[str, list[int]] | None:
    """PEFT's `trainable_token_indices` for the tokens that answers need and the model never saw.

    With its output layer frozen, the model could never prefer them to the other unused tokens.
    `stops` is the result of `find_stops`.
    """
    inputs, head = model.get_input_embeddings(), model.get_output_embeddings()
    layers = [inputs, head] if inputs.weight is head.weight else [head]
    names = {module: name for name, module in model.named_modules()}
    targets = tuple(f".{target}" for target in settings.target_modules)
    if any(f".{names[layer]}".endswith(targets) for layer in layers):
        return None  # LoRA trains the whole layer.
    needed = _list_unlearned(head.weight, tokenizer, stops)
    rows = _keep_initial_rows(needed, context)
    for number in needed:
        is_eos = number == tokenizer.eos_token_id
        token = f"{'EOS token' if is_eos else 'token'} {tokenizer.convert_ids_to_tokens(number)}"
        problem = f"the base model's {token} was never trained"
        if number in rows:
            log(f"{problem}, so the adapter trains its embedding too")
        else:
            log(
                f"{problem}, and this training's adapter has no embedding for it, so the model may "
                f"not learn to {'stop' if is_eos else 'write it'}; start a new training to train "
                "that embedding"
            )
    return {names[layers[0]]: rows} if rows else None  # PEFT keeps a tied output layer tied.


def _list_unlearned(weight: torch.Tensor, tokenizer: Tokenizer, stops: Sequence[int]) -> list[int]:
    """EOS if the model has learned no stop token, and the unlearned added tokens of answers."""
    written = set()
    for text, _ in make_up_answers(tokenizer, stops):
        written.update(tokenizer.encode(text, add_special_tokens=False, verbose=False))
    added = set(tokenizer.get_added_vocab().values()) - {tokenizer.unk_token_id}
    markers = sorted(number for number in written & added if number < len(weight))
    trained = _select_trained(weight, markers) if markers else []
    eos = [] if stops or tokenizer.eos_token_id >= len(weight) else [tokenizer.eos_token_id]
    return eos + [number for number in markers if number not in (*trained, *eos)]


def _keep_initial_rows(needed: list[int], context: TaskContext) -> list[int]:
    """A training keeps the rows of its initial model, if it has one already.

    `READING` cannot tell which those are, because `model.from` states the current one for an
    adapter that an earlier version has made.
    """
    schema = context.read_global_file(SCHEMA_FILE)
    if schema is None:
        return needed
    if "trainable_tokens" not in schema:  # PEFT's name for the tensor of the rows
        return []
    config = parse_object(context.read_global_file(CONFIG_FILE) or "")
    stored = config.get("trainable_token_indices")
    if isinstance(stored, dict):
        stored = next(iter(stored.values()), None)
    return stored if isinstance(stored, list) else needed


def list_stops(model: Any) -> list[int]:
    stops = model.generation_config.eos_token_id
    return [stops] if isinstance(stops, int) else list(stops or ())


@torch.no_grad()
def _select_trained(weight: torch.Tensor, tokens: list[int]) -> list[int]:
    """Tokens that a model never saw get the same gradients, so their output rows end up alike."""

    def normalize(rows: torch.Tensor) -> torch.Tensor:
        # Some participants load the model in bfloat16, and all must see the same numbers.
        return functional.normalize(rows.bfloat16().float(), dim=1)

    own = normalize(weight[tokens])
    parts = (weight[at : at + _ROWS_AT_ONCE] for at in range(0, len(weight), _ROWS_AT_ONCE))
    alike = torch.stack([(normalize(part) @ own.T > _TWINS).sum(0) for part in parts]).sum(0)
    # A row is like itself, unless it is zero.
    return [number for number, count in zip(tokens, alike, strict=True) if count == 1]
