"""Checks spec.output against the rest of a training. CEL would have to visit every participant."""

from collections.abc import Iterator

from fedoperator.api.adapters import BaseCopy
from fedoperator.api.training import TrainingSpec


def find_problems(spec: TrainingSpec, name: str) -> Iterator[tuple[str, str]]:
    """(field, message) for each reason why the training of this name cannot have its output."""
    output, base = spec.output, spec.output_base
    if output is None:
        return
    claim = output.claim_name
    if claim == spec.exchange.claim_for(name):
        yield "spec.output.claimName", f"{claim} is the exchange volume; use another claim"
    if claim in spec.private_claims:
        what = "is a participant's data, scratch or volume, which the output's Job must not mount"
        yield "spec.output.claimName", f"{claim} {what}; use another claim"
    if base is not None and _contains_private_folder(spec, base):
        what = f"needs the base model, whose folder on {base.claim_name} has a participant's files"
        yield "spec.output", f"{what}; give the base model a folder or a claim of its own"
    if spec.recipe is not None and spec.recipe.freeze_base:
        why = "with recipe.freezeBase, the output is the head on the unchanged base model"
        if output.merge:
            yield "spec.output.merge", f"{why}; remove merge"
        if output.dtype != "fp32":
            yield "spec.output.dtype", f"{why}; remove dtype"


def _contains_private_folder(spec: TrainingSpec, base: BaseCopy) -> bool:
    """Whether the base model's folder is, or is above, one that a participant mounts."""
    top = f"/{base.path or ''}".rstrip("/") + "/"
    folders = (folder for claim, folder in spec.private_folders if claim == base.claim_name)
    return any(f"/{folder}/".startswith(top) for folder in folders)
