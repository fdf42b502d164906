"""Names the model that a training starts from."""

from fedoperator.api.status import EarlierTraining
from fedoperator.api.training import Training
from fedoperator.report.text.variant import Variant


def describe(training: Training) -> str:
    """`the base model org/name`, or wherever else the initial weights come from."""
    model, base = training.spec.model, name_base(training)
    if (earlier := training.status.earlier) is not None:
        name = name_earlier(earlier)
        start = f"{model.earlier_title} of the training {name} (round {earlier.model.round})"
    elif model.earlier is not None:
        start = f"{model.earlier_title} of the training {model.earlier}"
    elif model.claim_name is not None:
        start = f"the model in {model.claim_name}/{model.path}"
    else:
        return f"the base model {base}" if base else "the model that the script builds"
    return f"{start}, on the base model {base}" if base else start


def name_earlier(earlier: EarlierTraining) -> str:
    """The variants of a training have the same name, so this adds the name of its folder."""
    return Variant(folder=(earlier.folder or "").rpartition("/")[2]).name(earlier.name)


def name_base(training: Training) -> str:
    """The base model's name on the Hugging Face Hub, or else its place; empty without one."""
    base, earlier = training.spec.model.base, training.status.earlier
    if base is None:
        return earlier.base.hub if earlier and earlier.base else ""
    return base.hub or f"in {base.claim_name}/{base.path or ''}".rstrip("/")
