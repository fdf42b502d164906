"""Pairs the answers of the baseline Alone with those of the last global model, for the verdict.

The task of Alone never gets that model. So each evaluation of a global model replaces a note of
which test records were right, and Alone counts the records on which it differs from that note:

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/alone-rival.txt

Its first line names the round and the test records, and the second has a 1 or a 0 for each record.
The name begins like Alone's folders, so that a site's agent discards it with all unsent work.
"""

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


def pair_answers(task: ParticipantTask, tests: str, right: Sequence[bool]) -> dict[str, int]:
    """Note a global model's answers, or return the further metrics of the model trained alone.

    Args:
        tests: A digest of the test files, and of the settings that make records of them.
        right: Whether the task's model got each of these records right.
    """
    file = round_state.home_folder(task) / _FILE
    # With shared noise, Alone counts its own rounds, so only its folder has the training's round.
    heading = f"round {Path(task.output).parent.name}, {len(right)} records of {tests}"
    own = "".join("1" if one else "0" for one in right)
    model = name_model(task)
    try:
        if model == "alone":
            return _compare(file, heading, own)
        if model == "together" and round_state.is_persistent():
            make_folder(file.parent)
            atomic.replace_file(file, f"{heading}\n{own}")
    except OSError as error:
        # The scores outlive a full volume. With a budget, the log must not show whether the
        # records let the evaluation get this far.
        if task.budget is None:
            log(f"{_UNPAIRED}: {file}: {error.strerror}")
    return {}


def _compare(file: Path, heading: str, own: str) -> dict[str, int]:
    refresh_path(file)
    note = file.read_text(errors="replace") if file_status.exists(file) else ""
    noted, _, shared = note.partition("\n")
    if noted != heading or len(shared) != len(own):
        log(f"{_UNPAIRED}, because no scratch volume has those for these test records")
        return {}
    pairs = list(zip(shared, own, strict=True))
    return {ONLY_SHARED_RIGHT: pairs.count(("1", "0")), ONLY_ALONE_RIGHT: pairs.count(("0", "1"))}
