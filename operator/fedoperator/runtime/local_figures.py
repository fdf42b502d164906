"""Reads the metrics that a privacy budget keeps at the participants.

Whoever owns the scratch folders, like the user of a local run, may compare what no coordinator
sees. The files are listed in `fedtrain.contract.local_only`.
"""

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedoperator.api.round import FederatedRound, round_name
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import join_names
from fedoperator.rounds.attempts.result_parsing import parse_metrics
from fedoperator.runtime.run_directory import RunDir
from fedoperator.verdicts.constant_answer import tally_line
from fedoperator.verdicts.fine_tuned import OwnScores
from fedoperator.verdicts.measured import count_records
from fedtrain import contract
from fedtrain.common import file_status
from fedtrain.contract import Role

COLUMNS = ("initial", "alone", "together", "adapted")


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalFigures(OwnScores):
    """One participant's metrics on its own data; those of a model it did not measure are empty.

    Attributes:
        initial, together: Of the first and the last global model.
        alone, adapted: Of the baseline Alone, and of the last global model after fine-tuning.
        epsilon: What the participant's people have spent on the global model.
        model: The folder of the adapted model, which `fedtrain export` takes.
        errors: Why a column is empty although its task ran.
    """

    epsilon: float | None = None
    model: Path | None = None
    errors: Mapping[str, str]


def has_figures(spec: TrainingSpec) -> bool:
    return spec.budget is not None and bool(spec.baselines or spec.fine_tune)


def explain_missing(spec: TrainingSpec, found: Collection[str]) -> Iterator[str]:
    """Say whom a comparison of the participants `found` leaves out, and why."""
    missing = [one for one in spec.participants if one.name not in found]
    if names := [one.name for one in missing if one.site]:
        where = "verdict stay at its site" if len(names) == 1 else "verdicts stay at their sites"
        yield f"Not included: {join_names(names, 5)}, whose scores and {where}."
    if names := [one.name for one in missing if not one.site]:
        yield f"Not included: {join_names(names, 5)}, whose scores were not found."


def read_figures(out: Path) -> dict[str, LocalFigures]:
    """The figures of a training with a privacy budget, for each participant that has a scratch
    folder in `out`, the --out of `fedtrain run`. Raises UsageError if `out` has no global model."""
    folder = RunDir(out.resolve())
    training = folder.read_training()
    if training is None or training.status.global_model is None:
        raise UsageError(f"{out} has no global model; pass the --out of `fedtrain run`")
    last = folder.read_round(round_name(training.name, training.status.round))
    return read_scratch(training, last, folder.scratch)


def read_scratch(
    training: Training, last: FederatedRound | None, find_scratch: Callable[[str], Path]
) -> dict[str, LocalFigures]:
    """The figures after the round `last`, given where each participant's scratch folder is."""
    assert training.status.global_model is not None, "there is a model to measure"
    epsilons = {} if last is None else last.epsilons
    name = contract.training_folder(training.name, training.uid)
    number = training.status.global_model.round
    homes = {
        one.name: find_scratch(one.name) / name / one.name for one in training.spec.participants
    }
    return {
        who: _read_participant(training.spec, home, number, epsilons.get(who))
        for who, home in homes.items()
        if file_status.is_dir(home)
    }


def _read_participant(
    spec: TrainingSpec, home: Path, number: int, epsilon: float | None
) -> LocalFigures:
    files = contract.LOCAL_RESULT_FILES
    lines = {
        "initial": _find_line(home / files[Role.EVALUATE], 0),
        "alone": _find_line(home / files[Role.ALONE], number),
        "together": _find_line(home / files[Role.EVALUATE], number),
        "adapted": _find_line(home / files[Role.PERSONALIZE], number),
    }
    metrics = {column: parse_metrics(line.get("metrics")) for column, line in lines.items()}
    # A fine-tuning measures the global model too, even without spec.evaluation.
    metrics["together"] = metrics["together"] or parse_metrics(lines["adapted"].get("before"))
    model = home / contract.PERSONAL_FOLDER / f"{number}-{lines['adapted'].get('attempt')}"
    errors = {
        column: str(line["error"]).strip().rpartition("\n")[2]
        for column, line in lines.items()
        if "error" in line
    }
    is_recipe = spec.recipe is not None
    records = {
        column: count
        for column, line in lines.items()
        if (count := count_records(line.get("samples"), spec.weight.unit, is_recipe=is_recipe))
    }
    has_model = "adapted" not in errors and file_status.is_dir(model)
    return LocalFigures(
        initial=metrics["initial"],
        alone=metrics["alone"],
        together=metrics["together"],
        adapted=metrics["adapted"],
        records=records,
        tallies=tally_line(_find_line(home / contract.LOCAL_LABELS_FILE, number)),
        is_recipe=is_recipe,
        epsilon=epsilon,
        model=model if has_model else None,
        errors=errors,
    )


def _find_line(file: Path, number: int) -> dict[str, Any]:
    """The line of the last attempt in a round, or nothing if there was none."""
    try:
        texts = file.read_text(encoding="utf-8", errors="replace").splitlines()
    except FileNotFoundError:
        return {}
    except OSError as error:
        return {"error": f"cannot read {file}: {error.strerror}"}
    for text in reversed(texts):
        try:
            line = json.loads(text)
        except ValueError:  # a killed process has written half a line
            continue
        if isinstance(line, dict) and line.get("round") == number:
            return line
    return {}
