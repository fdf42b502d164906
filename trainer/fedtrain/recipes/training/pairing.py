"""Pairs the answers of the shared model with those of its rivals, for the verdict.

No task gets both the shared model and a baseline. So an evaluation of the initial or a later global
model replaces a note of its outcomes, with which the next model compares its own:

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/alone-initial.txt   for later global models
    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/alone-rival.txt     for Alone

A note's first line names the round and the test records. The second has a 1 or a 0 for each record
if there is an accuracy, and a third has the records' `Part`s as JSON. The names begin like Alone's
folders, so that a site's agent discards them with all unsent work.
"""

import json
from collections.abc import Sequence
from pathlib import Path

from fedtrain.checkpoint import round_state
from fedtrain.common import atomic, file_status
from fedtrain.contract import ALONE_LABEL, ParticipantTask
from fedtrain.files.publication import make_folder, refresh_path
from fedtrain.log import log
from fedtrain.participant.sample_answers import name_model
from fedtrain.recipes.training.leads import Outcomes, Part, compare_outcomes

_FILES = {"initial": f"{ALONE_LABEL}initial.txt", "together": f"{ALONE_LABEL}rival.txt"}
_UNPAIRED = "the verdict cannot pair this model's answers with those of another"


class Pairing:
    """A fine-tuning measures the shared model and then its own, so that pair needs no note."""

    def __init__(self) -> None:
        self._before: tuple[ParticipantTask, str, Outcomes] | None = None

    def pair_answers(
        self, task: ParticipantTask, tests: str, own: Outcomes, groups: Sequence[int]
    ) -> dict[str, float]:
        """Note a model's outcomes for later ones, and return its paired metrics, if it has any.

        Args:
            tests: A digest of the test files, and of the settings that make records of them.
            own: The outcomes of the task's model on these records.
            groups: The result of `group_records` for them.
        """
        model, tests = name_model(task), f"{len(groups)} records of {tests}"
        if model == "adapted":
            before, self._before = self._before, (task, tests, own)
            if before is None or before[:2] != (task, tests):
                return {}
            return compare_outcomes(before[2], own, groups, "adapted")
        try:
            return _pair_by_notes(task, model, tests, own, groups)
        except OSError as error:
            # The scores outlive a full volume. With a budget, the log must not show whether the
            # records let the evaluation get this far.
            if task.budget is None:
                log(f"{_UNPAIRED}: {error}")
            return {}


def _pair_by_notes(
    task: ParticipantTask, model: str, tests: str, own: Outcomes, groups: Sequence[int]
) -> dict[str, float]:
    home = round_state.home_folder(task)
    # With shared noise, Alone counts its own rounds, so only its folder has the training's round.
    heading = f"round {Path(task.output).parent.name}, {tests}"
    if model == "alone":
        if (shared := _read_note(home / _FILES["together"], heading)) is None:
            log(f"{_UNPAIRED}, because no scratch volume has those for these test records")
            return {}
        return compare_outcomes(shared, own, groups, "alone")
    if not round_state.is_persistent():
        return {}
    _write_note(home / _FILES[model], heading, own)
    if model == "initial":
        return {}
    initial = _read_note(home / _FILES["initial"], f"round 0, {tests}")
    return {} if initial is None else compare_outcomes(own, initial, groups, "initial")


def _write_note(file: Path, heading: str, outcomes: Outcomes) -> None:
    right = "".join("1" if one else "0" for one in outcomes.right)
    parts = json.dumps([outcomes.score, outcomes.parts])
    make_folder(file.parent)
    atomic.replace_file(file, f"{heading}\n{right}\n{parts}")


def _read_note(file: Path, heading: str) -> Outcomes | None:
    """The noted outcomes, unless they are missing, damaged, or have another heading."""
    refresh_path(file)
    note = file.read_text(errors="replace") if file_status.exists(file) else ""
    noted, _, rest = note.partition("\n")
    right, _, others = rest.partition("\n")
    if noted != heading:
        return None
    try:
        score, parts = json.loads(others) if others else ("", [])
    except ValueError:
        return None
    return Outcomes([one == "1" for one in right], score, [Part(*one) for one in parts])
