"""Loads a pretrained model with a head that has one output for each class of the manifest."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import torch
from transformers import AutoConfig

from fedtrain.contract import normalize_label
from fedtrain.recipes.exported_base import check_head_is_kept
from fedtrain.recipes.settings import Settings
from fedtrain.recipes.training.batches import Batch, pad_records
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.loading import (
    NO_CODE,
    evaluating,
    explain_failure,
    get_compute_dtype,
    limit_length,
    load_pretrained,
    unsupported_error,
)
from fedtrain.recipes.training.lora import add_lora
from fedtrain.recipes.training.objective import Objective

KIND = "a text encoder or a language model"
_ARCHITECTURES = {"SEQ_CLS": "ForSequenceClassification", "TOKEN_CLS": "ForTokenClassification"}


def load_with_head(
    auto_class: Any,
    folder: Path,
    settings: Settings,
    context: TaskContext,
    classes: Sequence[str],
    *,
    task_type: str,
    rank: int | None,
    bf16: bool,
    initialize: Callable[[Any, Any], None] | None = None,
    **config_values: Any,
) -> tuple[Any, Any]:
    """Return the model and its tokenizer; `list_classes` gives the order of the head's outputs.

    A base model that was trained for the same classes keeps its head, and so its order, unless the
    global model has them in the given order.

    Args:
        task_type: PEFT's name for the task, SEQ_CLS or TOKEN_CLS.
        initialize: Sets a new head's first weights, given the model and the tokenizer.
        config_values: Further values for the model's config.

    Raises:
        ContractError: ModelUnsupported or BadParameter.
    """
    if context.is_initial:
        check_head_is_kept(folder, classes, freezes_base=False)
    config = load_config(folder)
    order = _match_classes(config, classes, _ARCHITECTURES[task_type])
    if context.read_global_config().get("id2label") == {str(n): c for n, c in enumerate(classes)}:
        order = list(classes)
    config.id2label = dict(enumerate(order or classes))
    config.label2id = {name: at for at, name in config.id2label.items()}
    config.update(config_values)
    options = {"config": config, "ignore_mismatched_sizes": True}
    model, tokenizer, missing = load_pretrained(
        auto_class, folder, settings, KIND, bf16=bf16, frozen=rank is not None, **options
    )
    head = _list_head_modules(model, missing)
    # The base model's own head will be scored, rather than a trained or stored one.
    needs_trained_head = settings.evaluate_only and not context.has_global_model
    if needs_trained_head and (order is None or missing):
        problem = "has no trained head for exactly recipe.labels, and rounds: 0 trains none"
        raise unsupported_error(problem, "a model that was fine-tuned for these labels")
    prepare_tokenizer(model, tokenizer, settings)
    if initialize and order is None and not context.has_global_model:
        initialize(model, tokenizer)
    if rank is not None:
        model = add_lora(model, settings, context, rank, task_type, modules_to_save=head)
        for weight in model.parameters():
            if weight.requires_grad:  # bfloat16 would round the head's small steps away
                weight.data = weight.data.float()
    return model, tokenizer


def load_config(folder: Path) -> Any:
    with explain_failure(KIND):
        config = AutoConfig.from_pretrained(folder, **NO_CODE)
    if config.is_encoder_decoder:
        raise unsupported_error(f"is a {config.model_type} encoder-decoder", KIND)
    return config


def list_classes(model: Any) -> list[str]:
    return [model.config.id2label[at] for at in range(len(model.config.id2label))]


def _match_classes(config: Any, classes: Sequence[str], architecture: str) -> list[str] | None:
    """`classes` in the order of the base model's head, or None if it has no head for them."""
    if not any(name.endswith(architecture) for name in config.architectures or ()):
        return None
    wanted = {normalize_label(name): name for name in classes}
    own = [normalize_label(str(name)) for _, name in sorted(config.id2label.items())]
    return [wanted[name] for name in own] if sorted(own) == sorted(wanted) else None


def _list_head_modules(model: Any, missing: set[str]) -> list[str]:
    """The modules on top of the pretrained body, which are trained whole even with LoRA."""
    head = [
        name
        for name, module in model.named_children()
        if module is not model.base_model and any(True for _ in module.parameters())
    ]
    pooler = f"{model.base_model_prefix}.pooler"  # Checkpoints for masked words have none.
    if any(name.startswith(f"{pooler}.") for name in missing):
        head.append(pooler)
    if lost := [name for name in missing if not name.startswith(tuple(f"{h}." for h in head))]:
        raise unsupported_error(f"has no weights for {min(lost)}", KIND)
    return head


def prepare_tokenizer(model: Any, tokenizer: Any, settings: Settings) -> None:
    """Make the exported tokenizer pad and truncate as the training does."""
    if not tokenizer.is_fast or not (tokenizer.pad_token or tokenizer.eos_token):
        raise unsupported_error("has no tokenizer.json with a padding or an EOS token", KIND)
    tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
    model.config.get_text_config().pad_token_id = model.config.pad_token_id = tokenizer.pad_token_id
    limit = limit_length(model, settings.max_length)
    # RoBERTa and its relatives number their positions from after the padding token's id.
    positions = getattr(getattr(model.base_model, "embeddings", None), "position_embeddings", None)
    if getattr(positions, "padding_idx", None) is not None:
        limit = min(limit, positions.num_embeddings - positions.padding_idx - 1)  # type: ignore[union-attr]
    tokenizer.model_max_length, tokenizer.padding_side = limit, "right"
    tokenizer.truncation_side = "right"


class HeadObjective(Objective):
    """The part of a loss that all models of `load_with_head` share."""

    def inspect_model(self) -> None:
        check_padding(self.recipe.model, self.recipe.tokenizer)

    def compute_logits(self, model: Any, batch: Batch) -> torch.Tensor:
        logits: torch.Tensor = model(**select_inputs(batch, self.recipe.tokenizer)).logits
        return logits.float()


def select_inputs(batch: Batch, tokenizer: Any) -> Batch:
    """The model's inputs. A language model finds the end of a text by the padding token."""
    mask = batch["attention_mask"]
    ids = batch["input_ids"].masked_fill(mask == 0, tokenizer.pad_token_id)
    return {"input_ids": ids, "attention_mask": mask}


def check_padding(model: Any, tokenizer: Any) -> None:
    """Raise ContractError (ModelUnsupported) if padding changes the outputs, as in XLNet.

    The recipe would then train and score another model than the export is on single texts.
    """
    ids = [n for n in range(5, 14) if n != tokenizer.pad_token_id][:8]
    rows = [{"input_ids": ids[:length], "labels": [0]} for length in (8, 3)]
    outputs = []
    for batch in (pad_records(rows), pad_records(rows[1:])):
        inputs = select_inputs(
            {name: one.to(model.device) for name, one in batch.items()}, tokenizer
        )
        with torch.no_grad(), evaluating(model), _autocast(model):
            last = model(**inputs)[0][-1].float()
        outputs.append(last[:3] if last.ndim > 1 else last)
    tolerance = 1e-3 if get_compute_dtype(model) == torch.float32 else 0.1
    if not outputs[0].dist(outputs[1]) <= tolerance * max(1.0, outputs[1].norm()):
        problem = f"is a {model.config.model_type} model, whose output changes with padding"
        raise unsupported_error(problem, KIND)


def _autocast(model: Any) -> torch.autocast:
    """Lets a head in float32 follow a body in bfloat16."""
    is_narrow = get_compute_dtype(model) == torch.bfloat16
    return torch.autocast(model.device.type, torch.bfloat16, is_narrow)
