"""Makes up identities for shared noise, in a site's trial and in a rehearsal.

A share of the noise never leaves a process without masks, so such a task needs a roster. Nobody
keeps the secret keys of a trial's holders, so its update can never be opened.
"""

import contextlib
import tempfile
from collections.abc import Iterator, MutableMapping, Sequence
from dataclasses import replace
from pathlib import Path

from fedtrain.contract import IDENTITY_ENV, TASK_ENV, ParticipantTask, SealingSettings, encode_task
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster


def write_rehearsal_identities(names: Sequence[str], folder: Path) -> Roster:
    """Write throwaway identities to `folder`/NAME. The first two names are the key holders."""
    keys = [SecretKey.generate(name, rehearsal=True) for name in names]
    roster = Roster.from_keys((key.public for key in keys), names[:2], len(keys), colluders=1)
    for key in keys:
        write_identity(ParticipantIdentity(key, roster), folder / key.name)
    return roster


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
