"""Shows the owner of the data a few records as the model sees them."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from fedtrain.common import atomic
from fedtrain.common.silence import discard_output
from fedtrain.contract import indent_preview
from fedtrain.recipes.data import Encoder
from fedtrain.recipes.data.record_types import UnusableRecord, try_record
from fedtrain.recipes.training.batches import Records
from fedtrain.supervisor import trial_notes

_PREVIEW_LENGTH = 4000


def show_records(encoder: Encoder[Any, Any], records: Records, file: Path) -> None:
    """Write the first, the middle and the last record to `file`, and to a trial's details.

    No record can make it fail or print anything, because a privacy budget would not cover that.
    """
    with discard_output():
        found = try_record(lambda: list(_describe_records(encoder, records)))
    lines = [f"No record is shown: {found}"] if isinstance(found, UnusableRecord) else found
    for line in lines:
        trial_notes.describe_data(line)
    atomic.replace_file(file, "".join(f"{line}\n" for line in lines))


def _describe_records(encoder: Encoder[Any, Any], records: Records) -> Iterator[str]:
    count = len(records)
    for at in sorted({0, count // 2, count - 1}) if count else ():
        title, *parts = encoder.preview(records[at])
        yield f"Record {at + 1} of {count}:" if at else title
        yield from indent_preview(parts, _PREVIEW_LENGTH)
