"""Lets a trial run a task with shared noise before the site has an identity for it.

A share of the noise never leaves a process without masks, so such a task needs a roster. This one
is made up, and nobody keeps its holders' secret keys, so its update can never be opened.
"""

import contextlib
import tempfile
from collections.abc import Iterator, MutableMapping
from dataclasses import replace
from pathlib import Path

from fedtrain.contract import IDENTITY_ENV, TASK_ENV, ParticipantTask, SealingSettings, encode_task
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster


@contextlib.contextmanager
def make_up_identity(
    task: ParticipantTask, environment: MutableMapping[str, str]
) -> Iterator[ParticipantTask]:
    """Put an identity into `environment`, and the task under its roster, which it yields."""
    own = SecretKey.generate(task.participant)
    holders = [name for name in ("holder-a", "holder-b", "holder-c") if name != own.name][:2]
    keys = [own.public, *(SecretKey.generate(name).public for name in holders)]
    roster = Roster.from_keys(keys, holders, minimum=len(keys), colluders=1)
    sealing = SealingSettings(parties=len(keys), holders=holders, minimum=roster.minimum)
    sealed = replace(task, roster=roster.fingerprint, sealing=sealing)
    with tempfile.TemporaryDirectory(prefix="fedtrain-identity-") as folder:
        write_identity(ParticipantIdentity(own, roster), Path(folder))
        environment[IDENTITY_ENV] = folder
        environment[TASK_ENV] = encode_task(sealed)
        yield sealed
