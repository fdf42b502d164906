"""Writes conversations of given lengths, and watches the passes that SFT makes of them."""

import json

from fedtrain.recipes.sft.objective import NextTokenObjective


def write_answers(folder, lengths, name="train.jsonl"):
    """Distinct records whose answers have these numbers of tokens, and which have six more."""
    rows = (
        {
            "prompt": f"w{5 + at % 15} w{5 + at // 15}",
            "completion": " ".join(f"w{5 + (at + n // 50) % 15}" for n in range(length)),
        }
        for at, length in enumerate(lengths)
    )
    (folder / name).write_text("".join(json.dumps(row) + "\n" for row in rows))


def watch_passes(patch, name="input_ids"):
    """A list that gets each pass's shape, made up or not, and whether it is checkpointed."""
    passes, score = [], NextTokenObjective._score

    def watch(objective, model, batch):
        layers = objective.recipe.model.modules()
        recomputes = any(vars(layer).get("gradient_checkpointing") for layer in layers)
        passes.append((tuple(batch[name].shape), recomputes))
        return score(objective, model, batch)

    patch.setattr(NextTokenObjective, "_score", watch)
    return passes
