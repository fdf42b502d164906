"""Reads the counts by label that an evaluation has left at the site, for the site's own verdict."""

import json
from collections.abc import Iterable

from fedoperator.verdicts.constant_answer import Tallies, tally_counts, tally_line
from fedtrain.contract import LabelCounts, ParticipantTask, decode_counts


def parse_counts(text: str) -> Tallies:
    """The tallies in the file beside a receipt, or none if it is missing or damaged."""
    try:
        counts = decode_counts(text).get("metrics")
    except ValueError:
        return {}
    return tally_counts(counts) if isinstance(counts, LabelCounts) else {}


def parse_lines(texts: Iterable[str], task: ParticipantTask) -> Tallies:
    """The tallies in the first line that a task with a privacy budget has written, if any."""
    for text in texts:
        try:
            line = json.loads(text)
            if (line["round"], line["attempt"]) == (task.round, task.attempt):
                return tally_line(line)
        except ValueError, KeyError, TypeError, RecursionError:
            continue  # a killed process has written half a line
    return {}
