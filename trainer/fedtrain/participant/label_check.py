"""Checks that each row of the script's head means the same as in the global model.

The labels are `id2label` in the config that is published with a model. A script often derives them
from its data, so with a privacy budget only the participant may learn how they differ.
"""

from collections.abc import Mapping

from fedtrain.checkpoint import round_state
from fedtrain.contract import ParticipantTask
from fedtrain.errors import ContractError
from fedtrain.files import lora_pairs, model_config
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.log import log
from fedtrain.participant.exchange_store import Store
from fedtrain.participant.global_model import model_errors
from fedtrain.participant.local_layers import LocalLayers
from fedtrain.supervisor import trial_notes

Labels = Mapping[int, str]

_DETAILS_FILE = "labels.txt"
_CONFIGS = (BASE_CONFIG_FILE, "config.json")
_REMEDY = "give every participant the same list of labels, instead of deriving it from the data"


def find_mismatch(store: Store, files: Mapping[str, str] | None, layers: LocalLayers) -> str | None:
    """Describe the first label in which the script and the global model differ, if there is one.

    Raises TryAgain (BaseUnreadable).
    """
    ours = _parse_labels(files or {})
    if not ours or _has_local_head(layers, len(ours)):
        return None
    theirs = _read_global_labels(store)
    if not theirs or ours == theirs:
        return None
    if _has_names(ours) and _has_names(theirs):
        return _compare_names(ours, theirs)
    if len(ours) != len(theirs):
        return f"the script has {len(ours)} labels, but the global model has {len(theirs)}"
    if store.task.budget is None:
        whose = "the global model's" if _has_names(ours) else "the script's"
        log(f"the labels were not compared, because {whose} have no names; set id2label everywhere")
    return None


def build_error(mismatch: str) -> ContractError:
    return ContractError("LabelsMismatch", f"{mismatch}; {_REMEDY}")


def refuse(task: ParticipantTask, mismatch: str) -> None:
    """Raise ContractError (LabelsMismatch). With a budget, `mismatch` goes to the scratch volume
    instead of into the message, unless the owner of the data is running a check."""
    if task.budget is not None and not trial_notes.is_trial():
        round_state.append(task, _DETAILS_FILE, f"round {task.round}: {mismatch}\n")
        where = f"{_DETAILS_FILE} on the participant's scratch volume"
        mismatch = f"the script's labels differ from the global model's, as {where} shows"
    raise build_error(mismatch)


def _read_global_labels(store: Store) -> Labels:
    model, manifest = store.task.model, store.read_manifest()
    if model is None or manifest is None:
        return {}
    wanted = {name: manifest.files[name] for name in _CONFIGS if name in manifest.files}
    with model_errors(model):
        return _parse_labels(model_config.read(store.root / model.path, wanted))


def _parse_labels(texts: Mapping[str, str]) -> Labels:
    text = next((texts[name] for name in _CONFIGS if name in texts), "{}")
    given = model_config.parse_object(text).get("id2label")
    if not isinstance(given, dict):
        return {}
    return {int(number): str(label) for number, label in given.items() if number.isdecimal()}


def _has_names(labels: Labels) -> bool:
    """Whether the labels are other than the placeholders that Transformers makes up."""
    return any(label != f"LABEL_{number}" for number, label in labels.items())


def _has_local_head(layers: LocalLayers, count: int) -> bool:
    """Whether a tensor with a row for each label stays at the participant, whose labels are then
    its own business. Object detectors have one more row, for "no object"."""
    schema = layers.all_weights.schema
    exchanged = {spec.name for spec in layers.exchanged.schema.tensors}
    # The rows of a LoRA factor A are its rank, which may happen to equal the number of labels.
    ignored = exchanged | {pair.a.name for pair in lora_pairs.find_pairs(schema)}
    local = (spec for spec in schema.tensors if spec.name not in ignored)
    return any(spec.shape[:1] in ((count,), (count + 1,)) for spec in local)


def _compare_names(ours: Labels, theirs: Labels) -> str | None:
    first, second = _fold(ours), _fold(theirs)
    if len(set(second.values())) < len(second):  # the spelling is all that tells two labels apart
        first, second = ours, theirs
    numbers = sorted(first.keys() | second.keys())
    number = next((n for n in numbers if first.get(n) != second.get(n)), None)
    if number is None:
        return None
    here, there = (repr(one[number][:80]) if number in one else "missing" for one in (ours, theirs))
    return f"label {number} is {here} in the script's id2label, but {there} in the global model's"


def _fold(labels: Labels) -> Labels:
    return {number: label.strip().casefold() for number, label in labels.items()}
