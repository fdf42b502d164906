"""Checks spec.output against the rest of a training. CEL would have to visit every participant."""

from collections.abc import Iterator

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
        what = "has a participant's data or scratch, which the output's Job must not mount"
        yield "spec.output.claimName", f"{claim} {what}; use another claim"
    if base is not None and base.path is None and base.claim_name in spec.private_claims:
        what = f"needs the base model, which shares {base.claim_name} with a participant's data"
        yield "spec.output", f"{what}; give the base model a folder or a claim of its own"
    if spec.recipe is not None and spec.recipe.freeze_base:
        why = "with recipe.freezeBase, the output is the head on the unchanged base model"
        if output.merge:
            yield "spec.output.merge", f"{why}; remove merge"
        if output.dtype != "fp32":
            yield "spec.output.dtype", f"{why}; remove dtype"
