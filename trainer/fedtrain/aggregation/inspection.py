"""Checks that an update's receipt fits the current round, and that its file fits the global model.

Only the module `inspection` parses files that participants have written, and only in child
processes. `inspection` reads no tensors: the aggregator hashes and checks the tensors later, while
it sums them.

The aggregator never repairs a faulty update: it refuses the update for this round, and names the
reason. If the exchange volume fails (EIO, ESTALE), no participant is at fault, and `inspection`
raises OSError.
"""

import dataclasses
import json
import os
import re
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Self

from fedtrain.aggregation.children import Crashed, in_children
from fedtrain.aggregation.log import Stopwatch, say
from fedtrain.aggregation.soundness import UnsoundUpdate
from fedtrain.aggregation.units import Carried
from fedtrain.contract import LENGTHS, RECEIPT_FILE, UPDATE_FILE, Receipt, update_folder
from fedtrain.files.codecs import update_schema
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import TensorFileError, encode_header
from fedtrain.files.pairs import narrowed
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import TensorFile, open_regular, read_exactly
from fedtrain.identity.statements import seeds_digest

RECEIPT_LIMIT = 256 * 1024
CHILD_MEMORY = 256 * 1024 * 1024
MOST_SAMPLES = MOST_STEPS = 2**53
LARGEST_STEP = 1000.0
"""Limit for the norm ‖a‖₁ in a receipt, per optimizer step; a momentum of 0.999 reaches 1,000.

`fedtrain.steps.length` defines the norm ‖a‖₁.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Intake:
    """The values that each update's receipt and file must match in one round.

    base: digest of the global model that the updates must start from. For key holders' openings,
    `base` is the digest of set.json, the list of the summed updates. tensors: the tensors that each
    update must hold. codecs: the settings of the codec that a receipt may name; all of them mean
    the same. ranks: participant → the rank of its LoRA adapter, if it is lower than the global
    model's rank. counts_steps: whether receipts must state the optimizer steps, the learning rate
    and the norm ‖a‖₁. roster: fingerprint of the roster (the list of all participants' public keys)
    that receipts must name, or None for unsigned updates. bound: the norm bound that the receipts
    of sealed updates must name, or None. label: prefix of the names of the inspected folders: ""
    for updates, "opening-" for openings. has_budget: whether the training has a privacy budget.
    """

    root: Path
    training: str
    round: int
    base: str
    tensors: tuple[Carried, ...]
    codecs: tuple[Mapping[str, Any] | None, ...] = (None,)
    ranks: Mapping[str, int] = field(default_factory=dict)
    counts_steps: bool = False
    has_budget: bool = False
    roster: str | None = None
    bound: float | None = None
    label: str = ""

    def schema(self, participant: str = "") -> Schema:
        """The tensors of a participant's update file; by default for adapters of full rank."""
        codec = next((tensor.codec for tensor in self.tensors if tensor.codec), None)
        whole = Schema.of(tensor.spec for tensor in self.tensors)
        return update_schema(narrowed(whole, self.ranks.get(participant)), codec)

    def folder(self, participant: str, attempt: int) -> str:
        """The folder, relative to `root`, that the participant publishes in this attempt."""
        folder = update_folder(participant, self.round, attempt)
        return f"{Path(folder).parent}/{self.label}{attempt}"

    @property
    def header_limit(self) -> int:
        """Limit for an update file's header in bytes: twice what the tensors need, plus 64 KiB."""
        return 2 * len(encode_header(self.schema().layout(), None)) + 64 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspected:
    """The result of checking one update; `reason` is None if its receipt and file header are valid.

    samples, digest and size: the values in the receipt. offsets: the position in bytes of each
    tensor in the update file, in order, so that the file need not be parsed again. length: the
    receipt's learning rate times its norm, see `fedtrain.steps.length`, if the strategy needs the
    length. signed: from a signed receipt, the signature, the norm bound, and the digests of the
    task and of the masks' seeds. boxes: for each key holder, the encrypted seeds of a sealed
    update's masks. epsilon: the spent privacy budget in the receipt, if the training has one.
    """

    participant: str
    attempt: int
    reason: str | None = None
    sentence: str = ""
    samples: int = 0
    digest: str = ""
    size: int = 0
    epsilon: float | None = None
    length: float = 0.0
    signed: Mapping[str, Any] = field(default_factory=dict)
    boxes: Mapping[str, str] = field(default_factory=dict)
    offsets: tuple[int, ...] = ()

    def encode(self) -> bytes:
        """Encode the inspection's result as bytes for the parent process, which calls `decode`."""
        fields = (field.name for field in dataclasses.fields(self))
        head = {name: getattr(self, name) for name in fields if name != "offsets"}
        text = json.dumps(head).encode()
        offsets = struct.pack(f"<{len(self.offsets)}q", *self.offsets)
        return struct.pack("<Q", len(text)) + text + offsets

    @classmethod
    def decode(cls, data: bytes) -> Self:
        end = 8 + int.from_bytes(data[:8], "little")
        head = json.loads(data[8:end])
        offsets = struct.unpack(f"<{(len(data) - end) // 8}q", data[end:])
        return cls(**head, offsets=offsets)


def inspect_all(
    intake: Intake, candidates: Sequence[tuple[str, int]], at_once: int
) -> list[Inspected]:
    """Inspect each update in a child process, `at_once` at a time; return the results in order.

    If a child process crashes, other child processes may have used up the memory. `inspect_all`
    then inspects the same update again, with no other child process running. After a second crash,
    `inspect_all` refuses the update with the reason InspectionCrashed. Raises OSError if the
    exchange volume fails.
    """
    watch = Stopwatch()
    jobs = [partial(_answer, intake, *candidate) for candidate in candidates]
    memory = CHILD_MEMORY + 16 * intake.header_limit
    answers = dict(in_children(jobs, at_once, memory))
    for number, answer in answers.items():
        if isinstance(answer, Crashed):
            ((_, answers[number]),) = in_children([jobs[number]], 1, memory)
    inspected = [
        _inspected(*candidate, answers[number]) for number, candidate in enumerate(candidates)
    ]
    passed = sum(one.reason is None for one in inspected)
    say(f"inspected {len(inspected)} updates, {passed} are valid: {watch.seconds:.1f} s")
    return inspected


def _answer(intake: Intake, participant: str, attempt: int) -> bytes:
    """Inspect an update in a child process; return the `Inspected` or the OSError as bytes."""
    try:
        return b"I" + inspect(intake, participant, attempt).encode()
    except OSError as error:
        return b"E" + json.dumps([error.errno, error.strerror]).encode()


def _inspected(participant: str, attempt: int, answer: bytes | Crashed) -> Inspected:
    if isinstance(answer, Crashed):
        return Inspected(
            participant=participant,
            attempt=attempt,
            reason="InspectionCrashed",
            sentence=answer.sentence,
        )
    if answer.startswith(b"E"):
        code, text = json.loads(answer[1:])
        raise OSError(code, f"{text} while the update of {participant} was read")
    return Inspected.decode(answer[1:])


def inspect(intake: Intake, participant: str, attempt: int) -> Inspected:
    """Check an update's receipt, and the header of its safetensors file.

    Raises OSError only if the exchange volume fails.
    """
    try:
        return _inspect(intake, participant, attempt)
    except (UnsoundUpdate, TensorFileError) as refusal:
        return Inspected(
            participant=participant,
            attempt=attempt,
            reason=refusal.reason,
            sentence=str(refusal)[:300],
        )


def open_folder(root: Path, relative: str) -> int:
    """Open a folder under `root` and return its descriptor; no part of the path may be a link.

    A participant writes its own folder, and could place links in it that lead to another
    participant's folder. Raises UnsoundUpdate if the folder is missing (ReceiptMissing) or may not
    be read (FileForbidden), and OSError if the exchange volume fails.
    """
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
    fd = os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    for part in Path(relative).parts:
        try:
            inner = os.open(part, flags, dir_fd=fd)
        except (FileNotFoundError, NotADirectoryError):
            raise UnsoundUpdate("ReceiptMissing", f"{relative} was not published") from None
        except PermissionError:
            raise UnsoundUpdate("FileForbidden", f"no permission to read {relative}") from None
        finally:
            os.close(fd)
        fd = inner
    return fd


def _inspect(intake: Intake, participant: str, attempt: int) -> Inspected:
    folder = open_folder(intake.root, intake.folder(participant, attempt))
    try:
        receipt = _receipt(folder)
        _check_receipt(receipt, intake, participant, attempt)
        with TensorFile.open(UPDATE_FILE, folder, header_limit=intake.header_limit) as file:
            return _check_file(file, receipt, intake)
    finally:
        os.close(folder)


def _receipt(folder: int) -> Receipt:
    try:
        fd = open_regular(RECEIPT_FILE, folder)
    except TensorFileError as error:
        missing = error.reason == "FileMissing"
        raise UnsoundUpdate("ReceiptMissing" if missing else "ReceiptInvalid", str(error)) from None
    try:
        size = os.fstat(fd).st_size
        if size > RECEIPT_LIMIT:
            raise UnsoundUpdate(
                "ReceiptInvalid", f"{RECEIPT_FILE} has {size} bytes; the limit is {RECEIPT_LIMIT}"
            )
        text = bytearray(size)
        read_exactly(fd, 0, memoryview(text))
        return Receipt.from_json(text.decode())
    except ValueError as error:
        raise UnsoundUpdate("ReceiptInvalid", str(error)) from None
    finally:
        os.close(fd)


def _check_receipt(receipt: Receipt, intake: Intake, participant: str, attempt: int) -> None:
    expected = {
        "training": intake.training,
        "round": intake.round,
        "participant": participant,
        "attempt": attempt,
    }
    for name, value in expected.items():
        said = getattr(receipt, name)
        if said != value:
            raise UnsoundUpdate(
                "ReceiptMismatch", f"the receipt's {name} is {said!r:.80}, not {value!r}"
            )
    if receipt.base != intake.base:
        sentence = (
            f"the update is based on {receipt.base!r:.80}, but this round's model is {intake.base}"
        )
        raise UnsoundUpdate("BaseMismatch", sentence)
    if intake.roster is not None and (receipt.roster != intake.roster or not receipt.signature):
        sentence = (
            f"the update is signed for the roster {receipt.roster!r:.40}, not for {intake.roster}"
        )
        raise UnsoundUpdate("RosterMismatch" if receipt.signature else "NotSigned", sentence)
    if receipt.bound != intake.bound:
        sentence = f"the update was sealed for the bound {receipt.bound}, not for {intake.bound}"
        raise UnsoundUpdate("BoundMismatch", sentence)
    if receipt.codec not in intake.codecs:
        sentence = (
            f"the update is encoded as {receipt.codec!r:.80}, "
            f"but this round requires {intake.codecs[0]!r:.80}"
        )
        raise UnsoundUpdate("CodecMismatch", sentence)
    algorithm = algorithm_of(intake.base)
    if not re.fullmatch(f"{algorithm}:[0-9a-f]{{64}}", str(receipt.digest)):
        sentence = (
            f"the receipt's digest is {receipt.digest!r:.80}, not {algorithm}:<64 hex digits>"
        )
        raise UnsoundUpdate("ReceiptInvalid", sentence)
    if receipt.samples > MOST_SAMPLES:
        raise UnsoundUpdate("ReceiptInvalid", "the receipt counts more than 2**53 samples")
    if receipt.steps > MOST_STEPS:
        raise UnsoundUpdate("ReceiptInvalid", "the receipt counts more than 2**53 steps")
    # Refuse an update with 0 samples: strategies that ignore sample counts would give it the same
    # weight as other updates. fedtrain's own library never publishes such an update.
    if receipt.samples == 0:
        raise UnsoundUpdate("SamplesMissing", "the receipt counts no samples")
    if intake.counts_steps:
        _check_steps(receipt)


def _check_steps(receipt: Receipt) -> None:
    """Check a receipt's steps, learning rate and norm.

    Even if a participant lies in its receipt, the limits in `_check_steps` keep the sum of the
    updates finite.
    """
    if receipt.steps < 1 or receipt.learning_rate is None or receipt.norm is None:
        sentence = "the receipt must state the steps, the learning rate and the norm"
        raise UnsoundUpdate("StepsMissing", sentence)
    if receipt.norm > LARGEST_STEP * receipt.steps:
        sentence = f"a norm of {receipt.norm:.3g} is too large for {receipt.steps} steps"
        raise UnsoundUpdate("ReceiptInvalid", sentence)
    low, high = LENGTHS
    if not low <= _length(receipt) <= high:
        sentence = f"learning rate times norm is {_length(receipt):.3g}, not {low:g} to {high:g}"
        raise UnsoundUpdate("ReceiptInvalid", sentence)


def _signed(receipt: Receipt) -> dict[str, Any]:
    return {
        "seeds": seeds_digest(receipt.seeds),
        "bound": receipt.bound,
        "signature": receipt.signature,
        "task": receipt.task,
    }


def _length(receipt: Receipt) -> float:
    return (receipt.learning_rate or 0.0) * (receipt.norm or 0.0)


def _check_file(file: TensorFile, receipt: Receipt, intake: Intake) -> Inspected:
    if file.size != receipt.size:
        sentence = f"the receipt says {receipt.size} bytes, but the file has {file.size}"
        raise UnsoundUpdate("ReceiptMismatch", sentence)
    assert receipt.digest is not None, "checked with the receipt"
    difference = intake.schema(receipt.participant).difference(file.tensors.values())
    if difference is not None:
        raise UnsoundUpdate("SchemaMismatch", difference)
    begin = file.data_begin
    return Inspected(
        participant=receipt.participant,
        attempt=receipt.attempt,
        samples=receipt.samples,
        digest=receipt.digest,
        size=file.size,
        epsilon=receipt.epsilon if intake.has_budget else None,
        length=_length(receipt) if intake.counts_steps else 0.0,
        signed=_signed(receipt) if intake.roster is not None else {},
        boxes=receipt.seeds or {} if intake.bound is not None else {},
        offsets=tuple(
            begin + file.tensors[carrier.name].begin
            for tensor in intake.tensors
            for carrier in tensor.carriers
        ),
    )
