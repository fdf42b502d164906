"""Finds a recipe's warnings about the data, because nobody reads the logs of a run that succeeds.

They come from the participants' scratch folders, which the user of a local run owns. A site's
warnings stay at the site. This is the one module that reads the lines of `DATA_LOG`.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from fedoperator.api.training import Training
from fedoperator.runtime.log_tail import LogTail
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import DATA_LOG, training_folder

_WARNING = re.compile(r"round \d+: (?:warning: |(?=Unknown labels))(.*)")


class DataWarnings:
    """The warnings that are written from now on, each once, although every task repeats them."""

    def __init__(self, folder: RunDir, training: Training) -> None:
        self._folder = folder
        self._tails: dict[str, LogTail] = {}
        self._shown: set[str] = set()
        self._follow(training)

    def read_new(self, training: Training) -> Iterator[str]:
        self._follow(training)
        for name, tail in self._tails.items():
            try:
                found = filter(None, map(_WARNING.match, tail.read_new_lines()))
                lines = [f"warning: {name}: {match[1]}" for match in found]
            except OSError as error:
                lines = [f"warning: {name}: cannot read {error.filename}: {error.strerror}"]
            for line in lines:
                if line not in self._shown:
                    self._shown.add(line)
                    yield line

    def _follow(self, training: Training) -> None:
        for party in training.spec.parties if training.spec.recipe else ():
            if party.name not in self._tails:
                home = Path(training_folder(training.name, training.uid), party.name)
                self._tails[party.name] = LogTail(
                    self._folder.scratch(party.name) / home / DATA_LOG
                )
