"""Holds a private training whose ledger may have taken the sentences of CoNLL files for people.

That is so if the ledger has updates of the training, but the scratch volume lacks `CHECKED_FILE`.
Whether somebody has two sentences depends on their records, and so must not decide whether the task
fails. Only the formats of the files do, and the owner answers the rest.
"""

import os
from pathlib import Path
from typing import Any

from fedtrain.checkpoint import round_state
from fedtrain.common import file_status, locks
from fedtrain.contract import CONFIRM_UNIT_ENV, UNIT_UNCONFIRMED, ParticipantTask
from fedtrain.errors import DataError
from fedtrain.privacy import budget
from fedtrain.recipes.data.files import find_files
from fedtrain.recipes.data.reader import Reader
from fedtrain.recipes.data.tokenizing import FILES

CHECKED_FILE = "unit-checked"
"""An empty file on the scratch volume, from before the first update that this version trains."""


def check_unit(task: ParticipantTask, folder: Path, reader: Reader[Any, Any]) -> None:
    """Raises DataError (PrivacyUnitUnconfirmed) if the owner must first look at the people."""
    scratch = round_state.participant_folder(task)
    locks.refresh_folder(scratch)  # the last round may have run on another node
    if file_status.exists(scratch / CHECKED_FILE):
        return
    is_confirmed = os.environ.get(CONFIRM_UNIT_ENV) == task.uid
    if reader.options.counts_without_ids and not is_confirmed and budget.has_trained(task):
        # What cannot be read is reported when the records are, and only to their owner.
        names = find_files(
            folder, reader.options.files, FILES, reader.layouts, skips_unreadable=True
        )
        if any(reader.has_sentences(folder / name) for name in names):
            raise DataError(
                UNIT_UNCONFIRMED,
                "in earlier rounds, each CoNLL sentence without an id counted as a person, so "
                "their epsilon does not hold for anybody with two. To continue, the owner names "
                "the person's column, or confirms that nobody has two sentences except within one "
                f"document: at a site with `fedtrain consent {task.training}.{task.participant} "
                f"--one-record-per-person`, and elsewhere with {CONFIRM_UNIT_ENV}={task.uid} in "
                "the participant's trainer.env (beside the common variables) or the shell of "
                "`fedtrain run`",
            )
    round_state.append(task, CHECKED_FILE, "")
