"""Starts a new head from the names of its labels, which are public and the same at every site.

Each row points from the mean of all names to its own name, as the model represents them. The
untrained head then picks the label whose name is most like the text, and participants who lack a
label pull its row less far apart than they would a random one.
"""

import math
from collections.abc import Sequence
from typing import Any

import torch
from torch import nn
from torch.nn import functional

from fedtrain.recipes.training.batches import pad_records
from fedtrain.recipes.training.heads import select_inputs
from fedtrain.recipes.training.mapped_weights import convert_weights

_LOGIT_SCALE = 15.0


def tokenize_names(labels: Sequence[str], tokenizer: Any) -> list[dict[str, list[int]]]:
    rows = tokenizer([label.replace("_", " ") for label in labels], truncation=True)["input_ids"]
    return [{"input_ids": ids or [tokenizer.pad_token_id], "labels": []} for ids in rows]


@torch.no_grad()
def point_at_names(layer: nn.Linear, names: torch.Tensor, *, multi_label: bool) -> None:
    """Set `layer` from the features of the names, for inputs that are centered on their mean."""
    layer.weight.copy_(functional.normalize(names - names.mean(dim=0)))
    layer.bias.fill_(-math.log(len(names)) if multi_label else 0.0)


@torch.no_grad()
def initialize_head(model: Any, tokenizer: Any) -> None:
    """Set the last layer of a Transformers classifier. One without a bias cannot center its input,
    so a language model keeps its random head."""
    body = set(model.base_model.modules())
    layers = [one for one in model.modules() if isinstance(one, nn.Linear) and one not in body]
    labels = list(model.config.id2label.values())
    if not layers or layers[-1].bias is None or layers[-1].out_features != len(labels):
        return
    # Nothing is frozen yet, even if the model is going to get an adapter.
    convert_weights(model, model.parameters(), model.device, model.config.dtype)
    layer, inputs = layers[-1], list[torch.Tensor]()
    with layer.register_forward_pre_hook(lambda _, given: inputs.append(given[0].float())):
        for record in tokenize_names(labels, tokenizer):
            model(**select_inputs(pad_records([record]), tokenizer))
    names = torch.cat(inputs).reshape(len(labels), layer.in_features)
    is_multi = model.config.problem_type == "multi_label_classification"
    point_at_names(layer, names, multi_label=is_multi)
    # Dividing by the names' length, not by their distance, bounds the logits if names are alike.
    layer.weight *= _LOGIT_SCALE / names.norm(dim=1).mean().clamp(min=1e-6)
    layer.bias.sub_(layer.weight.float() @ names.mean(dim=0))
