"""Decides from the base model alone which tokens end an answer, so that all participants agree.

An answer ends with a token at which the base model's own files stop generation. Listing another one
in the export would not be enough, because PEFT takes an adapter's stop tokens from its base model,
and a conversion for llama.cpp takes EOS from the tokenizer.
"""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from torch.nn import functional

from fedtrain.contract import MOUNT, ROOT_ENV, SCHEMA_FILE
from fedtrain.errors import ContractError
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import read_text
from fedtrain.log import log
from fedtrain.participant.global_model import model_errors
from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.record_types import UnusableRecord, try_record
from fedtrain.recipes.sft.messages import Turn
from fedtrain.recipes.sft.template import MADE_UP_CONVERSATIONS
from fedtrain.recipes.sft.tokens import ChatTokenizer
from fedtrain.recipes.training.settings import Tuning
from fedtrain.supervisor.task_reader import read_task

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
    model: Any, tokenizer: Tokenizer, tuning: Tuning
) -> dict[str, list[int]] | None:
    """PEFT's `trainable_token_indices` for a model that has learned none of its stop tokens.

    With its output layer frozen, such a model could never prefer EOS to the other unused tokens.
    """
    inputs, head = model.get_input_embeddings(), model.get_output_embeddings()
    layers = [inputs, head] if inputs.weight is head.weight else [head]
    names = {module: name for name, module in model.named_modules()}
    targets = tuple(f".{target}" for target in tuning.target_modules)
    if any(f".{names[layer]}".endswith(targets) for layer in layers):
        return None  # LoRA trains the whole layer.
    if tokenizer.eos_token_id >= len(head.weight):
        return None
    problem = f"the base model's EOS token {tokenizer.eos_token} was never trained"
    if not _can_add_rows():
        log(
            f"{problem}, and this training's adapter has no embedding for it, so the model may not "
            "learn to stop; start a new training to train that embedding"
        )
        return None
    log(f"{problem}, so the adapter trains its embedding too")
    return {names[layers[0]]: [tokenizer.eos_token_id]}  # PEFT keeps a tied output layer tied.


def _can_add_rows() -> bool:
    """A training keeps the tensors of its initial model, which an earlier version may have made."""
    task = read_task()
    if task is None or task.model is None:
        return True
    folder = Path(os.environ.get(ROOT_ENV, MOUNT)) / task.model.path
    with model_errors(task.model):
        schema = Schema.from_json(read_text(folder / SCHEMA_FILE))
    return any("trainable_tokens" in tensor.name for tensor in schema.tensors)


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
