"""Reads the metrics that a privacy budget keeps at the participants, after `fedtrain run`.

The user of a local run owns all the scratch folders, and so may compare what no coordinator sees.
The files are listed in `fedtrain.contract.local_only`.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedoperator.api.round import round_name
from fedoperator.common.errors import UsageError
from fedoperator.rounds.result_parsing import parse_metrics
from fedoperator.runtime.run_directory import RunDir
from fedtrain import contract
from fedtrain.contract import Role

COLUMNS = ("initial", "alone", "together", "adapted")


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalFigures:
    """One participant's metrics on its own data; those of a model it did not measure are empty.

    Attributes:
        initial, together: Of the first and the last global model.
        alone, adapted: Of the baseline Alone, and of the last global model after fine-tuning.
        epsilon: What the participant's people have spent on the global model.
        model: The folder of the adapted model, which `fedtrain export` takes.
        errors: Why a column is empty although its task ran.
    """

    initial: Mapping[str, float]
    alone: Mapping[str, float]
    together: Mapping[str, float]
    adapted: Mapping[str, float]
    epsilon: float | None
    model: Path | None
    errors: Mapping[str, str]


def read_figures(out: Path) -> dict[str, LocalFigures]:
    """The figures of a training with a privacy budget, for each participant that has a scratch
    folder in `out`, the --out of `fedtrain run`. Raises UsageError if `out` has no global model."""
    folder = RunDir(out.resolve())
    training = folder.read_training()
    if training is None or training.status.global_model is None:
        raise UsageError(f"{out} has no global model; pass the --out of `fedtrain run`")
    last = folder.read_round(round_name(training.name, training.status.round))
    epsilons = {} if last is None else last.epsilons
    name, number = (
        contract.training_folder(training.name, training.uid),
        training.status.global_model.round,
    )
    homes = {
        one.name: folder.scratch(one.name) / name / one.name for one in training.spec.participants
    }
    return {
        who: _read_participant(home, number, epsilons.get(who))
        for who, home in homes.items()
        if home.is_dir()
    }


def _read_participant(home: Path, number: int, epsilon: float | None) -> LocalFigures:
    lines = {
        "initial": _read_line(home, Role.EVALUATE, 0),
        "alone": _read_line(home, Role.ALONE, number),
        "together": _read_line(home, Role.EVALUATE, number),
        "adapted": _read_line(home, Role.PERSONALIZE, number),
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
    has_model = "adapted" not in errors and model.is_dir()
    return LocalFigures(
        **metrics, epsilon=epsilon, model=model if has_model else None, errors=errors
    )


def _read_line(home: Path, role: Role, number: int) -> dict[str, Any]:
    """The line of the last attempt in a round, or nothing if there was none."""
    file = home / contract.LOCAL_RESULT_FILES[role]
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
