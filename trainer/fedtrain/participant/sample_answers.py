"""Keeps some of an evaluation's generated answers where only the owner of the data sees them.

$FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/answers/<model>.txt
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedtrain.checkpoint import round_state
from fedtrain.common import atomic
from fedtrain.common.printable import escape_unprintable
from fedtrain.contract import ALONE_LABEL, ANSWERS_FOLDER, ParticipantTask, Role
from fedtrain.contract.answer_files import Sample
from fedtrain.files.publication import make_folder
from fedtrain.log import log

_TEXT_LIMIT = 4000


@dataclass(frozen=True, slots=True, repr=False)  # so that no log or error can quote them
class SampleAnswers:
    """What a recipe's evaluation returns under the key `answers`, which is never published."""

    samples: Sequence[Sample]

    def save(self, task: ParticipantTask) -> None:
        """Replace the earlier answers of the task's model. The scores outlive a full volume."""
        model = name_model(task)
        lines = [f"Model: {model}, round {task.round}"]
        for sample in self.samples:
            lines += ["", *format_fields(sample._asdict())]
        save_lines(task, f"{model}.txt", lines, "sample answers")


def save_lines(task: ParticipantTask, name: str, lines: Sequence[str], what: str) -> None:
    """Write the file `name` for the owner of the data, and log only where `what` is."""
    file = round_state.home_folder(task) / ANSWERS_FOLDER / name
    try:
        make_folder(file.parent)
        atomic.replace_file(file, "\n".join(lines) + "\n")
    except OSError as error:
        note = f"cannot write the {what} to {file}: {error.strerror}"
    else:
        note = f"{what} stay at this participant, in {file}"
    # With a budget, the log must not show whether the records let the evaluation get this far.
    if task.budget is None:
        log(note)


def name_model(task: ParticipantTask) -> str:
    if task.role is Role.PERSONALIZE:
        return "adapted"
    if Path(task.output).name.startswith(ALONE_LABEL):
        return "alone"
    return "together" if task.round else "initial"


def format_fields(fields: Mapping[str, str]) -> Iterator[str]:
    """Each line begins with its label, and has no tab or other control character, so it is neither
    a formula in a spreadsheet nor a command to a terminal."""
    for label, text in fields.items():
        half = _TEXT_LIMIT // 2
        shown = text if len(text) <= _TEXT_LIMIT else f"{text[:half]} ... {text[-half:]}"
        for line in shown.splitlines() or [""]:
            yield f"{label:<8} | " + escape_unprintable(line)
