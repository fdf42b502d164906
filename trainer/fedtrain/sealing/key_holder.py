"""The work of a key holder: check a round's set of updates, and sum the masks that the task names.

A key holder opens the sum of only one set of updates in each round. If two sets differed by one
participant, the difference of the two sums would be the update of that participant. So the key
holder writes the digest of the round's set to its scratch volume before it publishes anything.

Nothing in the task or on the exchange is trusted. The record is named after the training's UID and
the round, to which the participants have bound their encrypted seeds, so a set that would get
another record cannot be decrypted. Opening the recorded set again, in another attempt or with
another schema, only repeats the sum of the same keystreams.
"""

import errno
import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np

from fedtrain.common import atomic, file_status, mounts
from fedtrain.contract import (
    OPENING_LABEL,
    SCHEMA_FILE,
    SET_FILE,
    UPDATE_FILE,
    Exit,
    ParticipantTask,
    Receipt,
)
from fedtrain.errors import ContractError, FedtrainError, TryAgain
from fedtrain.files import publication
from fedtrain.files.digest import algorithm_of, tensor_tiles
from fedtrain.files.layout import TensorInfo
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import TensorWriter, read_text
from fedtrain.identity.credentials import ParticipantIdentity
from fedtrain.identity.keys import KeyInvalid
from fedtrain.identity.roster import Roster
from fedtrain.identity.statements import Statement, seeds_digest
from fedtrain.sealing import fixed_point
from fedtrain.sealing.keystreams import PIECE, SEED_BYTES, Keystream
from fedtrain.sealing.masks import masks_known_to, seed_context
from fedtrain.sealing.summed_updates import Member, UpdateSet, digest_update_set

_DIGEST_FILE = "digest"


class UnsignedUpdates(FedtrainError):
    """Some updates have an invalid signature or seeds; the operator then sums without them."""

    exit = Exit.VERDICTS

    def __init__(self, names: Sequence[str]) -> None:
        message = f"{', '.join(names)}: the signature or seeds do not match the keys in the roster"
        super().__init__("NotSigned", message)
        self.result = {"unsigned": list(names)}


def open_set(
    task: ParticipantTask, root: Path, identity: ParticipantIdentity, records: Path
) -> str:
    """Publish the sum of the masks that the task names, and return the receipt.

    records: folder on the scratch volume for the digests of opened sets. Raises ContractError
    (TooFewUpdates, SetInvalid, TasksDiffer, SetChanged) if this key holder may not open the set,
    UnsignedUpdates if a signature or seed is invalid, and TryAgain if a file cannot be read.
    """
    assert task.sealing is not None, "a task to open names the set"
    assert task.model is not None, "a task to open names the global model"
    folder = root / task.sealing["gathered"]
    try:
        text = read_text(folder / SET_FILE)
        schema = Schema.from_json(read_text(folder / SCHEMA_FILE))
    except (OSError, ValueError) as error:
        raise TryAgain("SetUnreadable", f"{task.sealing['gathered']}: {error}") from error
    found = _validate_set(task, identity, text)
    digest = digest_update_set(text, found.base)
    masks = _decrypt_masks(task, identity, found)
    # Not `task.round`: 1.0 and true equal the set's round 1, but would name other records.
    _record_opened(records / f"{found.training}-{found.round}", digest)
    with publication.Publication(root / task.output, label=OPENING_LABEL) as new:
        layout, algorithm = schema.layout(), algorithm_of(found.base)
        with TensorWriter(new.path / UPDATE_FILE, layout, algorithm=algorithm) as file:
            _write_mask_sum(file, schema, masks)
            total = file.digest()
        receipt = Receipt(
            training=task.uid,
            round=task.round,
            participant=task.participant,
            attempt=task.attempt,
            base=digest,
            digest=total,
            size=file.size,
            samples=len(found.members),
        )
        return new.commit(identity.sign_receipt(receipt).to_json())


def _validate_set(task: ParticipantTask, identity: ParticipantIdentity, text: str) -> UpdateSet:
    """Read and check the list of updates in the round's sealed sum. Raises ContractError."""
    try:
        found = UpdateSet.from_json(text)
    except ValueError as error:
        raise ContractError("SetInvalid", str(error)) from error
    roster = identity.roster
    assert task.model is not None, "checked above"
    wanted = (task.uid, task.round, task.model.digest, roster.fingerprint)
    if (found.training, found.round, found.base, found.roster) != wanted:
        message = "the set belongs to another training, round, model or roster"
        raise ContractError("SetInvalid", message)
    names = [member.participant for member in found.members]
    if len(set(names)) != len(names):
        raise ContractError("SetInvalid", "the set has two updates from one participant")
    if len(names) < roster.minimum:
        message = f"the set has {len(names)} updates, but the roster requires {roster.minimum}"
        raise ContractError("TooFewUpdates", message)
    unsigned = [one.participant for one in found.members if not _has_signed(found, one, roster)]
    if unsigned:
        raise UnsignedUpdates(unsigned)
    _check_same_task(found)
    return found


def _check_same_task(found: UpdateSet) -> None:
    """Raise ContractError (TasksDiffer) unless all participants have signed the same task."""
    groups: dict[str | None, list[str]] = {}
    for member in found.members:
        groups.setdefault(member.task, []).append(member.participant)
    if len(groups) > 1:
        *others, usual = sorted(groups.values(), key=len)
        names = ", ".join(sorted(name for group in others for name in group))
        message = f"{names} signed a different task than {usual[0]}"
        raise ContractError("TasksDiffer", f"{message}, so the sum could reveal a single update")


def build_statement(found: UpdateSet, member: Member) -> Statement:
    """The statement that a member of the set must have signed."""
    return Statement(
        training=found.training,
        round=found.round,
        participant=member.participant,
        attempt=member.attempt,
        base=found.base,
        digest=member.digest,
        roster=found.roster,
        epsilon=member.epsilon,
        seeds=seeds_digest(member.seeds),
        bound=found.bound,
        task=member.task,
    )


def _has_signed(found: UpdateSet, member: Member, roster: Roster) -> bool:
    if roster.signs_tasks and member.task is None:
        return False
    key, text = roster.get_key(member.participant), build_statement(found, member).to_bytes()
    return key is not None and key.has_signed(member.signature, text)


def _record_opened(record: Path, digest: str) -> None:
    """Store the digest of the set of updates that this key holder opens in a round.

    Raises ContractError (SetChanged) if the key holder has opened another set in this round.
    """
    try:
        if not file_status.exists(record):
            _create_record(record, digest)
        # Flush even if the record exists, because its writer may have been killed before it could.
        atomic.sync_folder(record.parent)
        atomic.sync_folder(record.parent.parent)
        first = (record / _DIGEST_FILE if file_status.is_dir(record) else record).read_text()
    except OSError as error:
        # Not the text of `commit`, which advises to remove what is in the way.
        cause = os.strerror(error.errno) if error.errno else error
        message = f"cannot record the set on the scratch volume: {cause}"
        raise TryAgain("ScratchFailed", message) from error
    if first != digest:
        message = "this key holder has already opened a different set in this round"
        raise ContractError("SetChanged", f"{message}; a round can be opened only once")


def _create_record(record: Path, digest: str) -> None:
    """Create the record in one step that fails if another pod has been first.

    That step is a hard link. SMB shares have none, but their server renames a folder atomically, so
    there the record is a folder of the same name. A mounted bucket only imitates such a rename,
    which no single pod can detect, so all other volumes raise TryAgain (ScratchUnsupported).
    """
    publication.make_folder(record.parent)
    with atomic.stage_file(record, digest, fsync=True) as staged:
        try:
            os.link(staged, record)
            return
        except FileExistsError:
            return  # the caller reads the other pod's record
        except OSError as error:
            if error.errno not in {*atomic.NOT_SUPPORTED, errno.EPERM}:
                raise
    if not (mount := mounts.find_mount(record.parent)).is_smb:
        raise TryAgain(
            "ScratchUnsupported",
            f"the scratch volume ({mount.type or 'of unknown type'}) has no hard links, which is "
            "typical of a mounted bucket, so two pods could open different sums of a round; put "
            "this key holder's scratch on a disk, NFS or an SMB share",
        )
    with publication.Publication(record, _DIGEST_FILE) as new:
        new.commit(digest)


def _decrypt_masks(
    task: ParticipantTask, identity: ParticipantIdentity, found: UpdateSet
) -> list[Keystream]:
    """The masks that this key holder must add up, from all updates of the round.

    Raises UnsignedUpdates for updates whose seeds cannot be decrypted.
    """
    assert task.sealing is not None, "checked above"
    known = masks_known_to(task.participant, identity.roster.holders)
    if not known:
        raise ContractError("BadTask", f"{task.participant} is not a key holder in the roster")
    if hidden := sorted({*task.sealing["seeds"]} - {*known}):
        message = f"{task.participant} must not know the masks of {hidden[0]}"
        raise ContractError("BadTask", message)
    masks, unreadable = [], []
    for member in found.members:
        update = found.training, found.round, member.participant, member.attempt
        context = seed_context(identity.roster, task.training, update)
        try:
            secret = identity.key.decrypt(member.seeds.get(task.participant, ""), context)
        except KeyInvalid:
            secret = b""
        if len(secret) != SEED_BYTES * len(known):
            unreadable.append(member.participant)
            continue
        for at, name in enumerate(known):
            if name in task.sealing["seeds"]:
                masks.append(Keystream(secret[SEED_BYTES * at : SEED_BYTES * (at + 1)]))
    if unreadable:
        raise UnsignedUpdates(unreadable)
    return masks


def _write_mask_sum(file: TensorWriter, schema: Schema, masks: Sequence[Keystream]) -> None:
    """Write the sum of the masks; each thread computes and hashes whole tiles of a tensor."""
    places = fixed_point.mask_offsets(schema)

    def tile(info: TensorInfo, first: int, last: int) -> None:
        total, scratch = np.empty(PIECE, np.uint32), np.empty(PIECE, np.uint32)
        for start in range(first, last, PIECE):
            part = total[: min(PIECE, last - start)]
            part.fill(0)
            for mask in masks:
                mask.add_to(part, places[info.name] + start, scratch)
            file.write(info.name, start, part.view(np.int32))

    with ThreadPoolExecutor(os.cpu_count()) as pool:
        done = [pool.submit(tile, i, a, b) for i in schema.layout() for _, a, b in tensor_tiles(i)]
        for one in done:
            one.result()
