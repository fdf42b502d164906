"""Pairs the answers of the baseline Alone with those of the last global model, for the verdict.

The task of Alone never gets that model. So each evaluation of a global model replaces a note of
which test records were right, and Alone counts the records on which it differs from that note:

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/alone-rival.txt

Its first line names the round and the test records, and the second has a 1 or a 0 for each record.
The name begins like Alone's folders, so that a site's agent discards it with all unsent work.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from fedtrain.checkpoint import round_state
from fedtrain.common import atomic, file_status
from fedtrain.contract import ALONE_LABEL, ONLY_ALONE_RIGHT, ONLY_SHARED_RIGHT, ParticipantTask
from fedtrain.files.publication import make_folder, refresh_path
from fedtrain.log import log
from fedtrain.participant.sample_answers import name_model

_FILE = f"{ALONE_LABEL}rival.txt"
_UNPAIRED = "the verdict cannot pair the answers of Alone with those of the shared model"


def pair_answers(
    task: ParticipantTask, tests: str, right: Sequence[bool], groups: Sequence[int]
) -> dict[str, int]:
    """Note a global model's answers, or return the further metrics of the model trained alone.

    Args:
        tests: A digest of the test files, and of the settings that make records of them.
        right: Whether the task's model got each of these records right.
        groups: The result of `group_records` for them.
    """
    file = round_state.home_folder(task) / _FILE
    # With shared noise, Alone counts its own rounds, so only its folder has the training's round.
    heading = f"round {Path(task.output).parent.name}, {len(right)} records of {tests}"
    own = "".join("1" if one else "0" for one in right)
    model = name_model(task)
    try:
        if model == "alone":
            return _compare(file, heading, own, groups)
        if model == "together" and round_state.is_persistent():
            make_folder(file.parent)
            atomic.replace_file(file, f"{heading}\n{own}")
    except OSError as error:
        # The scores outlive a full volume. With a budget, the log must not show whether the
        # records let the evaluation get this far.
        if task.budget is None:
            log(f"{_UNPAIRED}: {file}: {error.strerror}")
    return {}


def _compare(file: Path, heading: str, own: str, groups: Sequence[int]) -> dict[str, int]:
    refresh_path(file)
    note = file.read_text(errors="replace") if file_status.exists(file) else ""
    noted, _, shared = note.partition("\n")
    if noted != heading or len(shared) != len(own):
        log(f"{_UNPAIRED}, because no scratch volume has those for these test records")
        return {}
    return count_pairs([int(a) - int(b) for a, b in zip(shared, own, strict=True)], groups)


def count_pairs(leads: Sequence[int], groups: Sequence[int]) -> dict[str, int]:
    """The paired metrics for the shared model's lead on each record, which is 1, 0 or -1.

    Their difference is the whole lead, and their sum its variance: that of the groups' squared
    leads. So for groups of one record, they are the wins and the losses.
    """
    by_group = Counter[int]()
    for group, lead in zip(groups, leads, strict=True):
        by_group[group] += lead
    squares = [lead**2 for lead in by_group.values() if lead]
    # The interval adds a win and a loss of one record each, which must be as large as a group's.
    padding = sum(squares) // len(squares) - 1 if squares else 0
    wins = (sum(squares) + sum(leads)) // 2 + padding
    return {ONLY_SHARED_RIGHT: wins, ONLY_ALONE_RIGHT: wins - sum(leads)}
