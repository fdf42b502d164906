"""Checks that an update's receipt fits the round, and that its header fits the global model.

This is the only module that parses files written by participants, and it does so only in child
processes. Tensor values are checked later, while they are summed. A faulty update is rejected with
a reason, never repaired. A failing volume (EIO, ESTALE) is nobody's fault, and raises OSError.
"""

import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from fedtrain.aggregation.readings import parse_reading
from fedtrain.aggregation.shard_report import Claim, Rejection
from fedtrain.aggregation.validate.subprocesses import Crashed, run_in_subprocesses
from fedtrain.aggregation.validate.values import InvalidUpdate
from fedtrain.aggregation.work_units import EncodedTensor
from fedtrain.common.job_log import Stopwatch, log
from fedtrain.contract import (
    RECEIPT_FILE,
    STEP_LENGTH_RANGE,
    UPDATE_FILE,
    AggregateTask,
    Receipt,
    update_folder,
)
from fedtrain.files.codecs import update_schema
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import TensorFileError, encode_header
from fedtrain.files.lora_pairs import narrow_schema
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import TensorFile, read_text
from fedtrain.identity.statements import seeds_digest

RECEIPT_LIMIT = 256 * 1024
CHILD_MEMORY = 256 * 1024 * 1024
MAX_SAMPLES = MAX_STEPS = 2**53
MAX_NORM_PER_STEP = 1000.0
"""Limit on a receipt's norm ‖a‖₁ per optimizer step; a momentum of 0.999 reaches 1,000."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Requirements:
    """What every update's receipt and file must match in this round.

    Attributes:
        base: Digest of the model that the updates must start from, or of set.json for openings.
        codecs: The codec settings that a receipt may name, which all mean the same.
        ranks: The LoRA rank of each participant whose adapter is smaller than the global model's.
        counts_steps: Whether receipts must state the steps, the learning rate and the norm ‖a‖₁.
        bound: The norm bound that the receipts of sealed updates must name.
        any_bound: Whether they may name any, because with shared noise no task says which.
        label: Prefix of the folders' names: "" for updates, "opening-" for openings.
    """

    task: AggregateTask
    root: Path
    base: str
    tensors: tuple[EncodedTensor, ...]
    codecs: tuple[Mapping[str, Any] | None, ...] = (None,)
    ranks: Mapping[str, int] = field(default_factory=dict)
    counts_steps: bool = False
    bound: float | None = None
    any_bound: bool = False
    label: str = ""

    def schema(self, participant: str = "") -> Schema:
        """The tensors of a participant's update file; by default for adapters of full rank."""
        codec = next((tensor.codec for tensor in self.tensors if tensor.codec), None)
        whole = Schema.from_specs(tensor.spec for tensor in self.tensors)
        return update_schema(narrow_schema(whole, self.ranks.get(participant)), codec)

    def folder(self, participant: str, attempt: int) -> str:
        """The folder, relative to `root`, that the participant publishes in this attempt."""
        folder = update_folder(participant, self.task.round, attempt)
        return f"{Path(folder).parent}/{self.label}{attempt}"

    @property
    def header_limit(self) -> int:
        """Limit for an update file's header in bytes: twice what the tensors need, plus 64 KiB."""
        return 2 * len(encode_header(self.schema().layout(), None)) + 64 * 1024


@dataclass(frozen=True, slots=True)
class Inspection:
    """An update whose receipt and header are valid.

    `offsets` holds the position of each tensor in the file, so that the parent process never has to
    parse it.
    """

    claim: Claim
    offsets: tuple[int, ...]


def inspect_all(
    required: Requirements, candidates: Sequence[tuple[str, int]], parallelism: int
) -> list[Inspection | Rejection]:
    """Inspect each update in a child process, and return the results in order.

    A child may crash because the others used up the memory, so it is retried once on its own before
    the update is rejected (InspectionCrashed).
    """
    stopwatch = Stopwatch()
    jobs = [
        partial(_inspect_in_child, required, *candidate, number)
        for number, candidate in enumerate(candidates)
    ]
    memory = CHILD_MEMORY + 16 * required.header_limit
    answers = dict(run_in_subprocesses(jobs, parallelism, memory))
    for number, answer in answers.items():
        if isinstance(answer, Crashed):
            ((_, answers[number]),) = run_in_subprocesses([jobs[number]], 1, memory)
    inspected = [
        _decode_result(name, number, answers[number]) for number, (name, _) in enumerate(candidates)
    ]
    passed = sum(isinstance(one, Inspection) for one in inspected)
    log(f"inspected {len(inspected)} updates in {stopwatch.seconds:.1f} s: {passed} valid")
    return inspected


def _inspect_in_child(required: Requirements, participant: str, attempt: int, number: int) -> bytes:
    """Return the `Inspection`, the fields of a `Rejection`, or the volume's error, as JSON."""
    answer: dict[str, Any]
    try:
        valid = inspect(required, participant, attempt, number)
        answer = {"claim": asdict(valid.claim), "offsets": valid.offsets}
    except (InvalidUpdate, TensorFileError) as rejection:
        answer = {"reason": rejection.reason, "sentence": str(rejection)[:300]}
    except OSError as error:
        answer = {"error": [error.errno, error.strerror]}
    return json.dumps(answer).encode()


def _decode_result(
    participant: str, number: int, answer: bytes | Crashed
) -> Inspection | Rejection:
    if isinstance(answer, Crashed):
        return Rejection(candidate=number, reason="InspectionCrashed", sentence=answer.message)
    fields = json.loads(answer)
    if "error" in fields:
        code, text = fields["error"]
        raise OSError(code, f"{text} while the update of {participant} was read")
    if "reason" in fields:
        return Rejection(candidate=number, **fields)
    return Inspection(Claim(**fields["claim"]), tuple(fields["offsets"]))


def open_folder(root: Path, relative: str) -> int:
    """Open a folder under `root` and return its descriptor; no part of the path may be a link.

    A participant writes its own folder, and could place links in it that lead to another
    participant's folder. Raises InvalidUpdate if the folder is missing (ReceiptMissing) or may not
    be read (FileForbidden), and OSError if the exchange volume fails.
    """
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
    fd = os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    for part in Path(relative).parts:
        try:
            inner = os.open(part, flags, dir_fd=fd)
        except FileNotFoundError, NotADirectoryError:
            raise InvalidUpdate("ReceiptMissing", f"{relative} was not published") from None
        except PermissionError:
            raise InvalidUpdate("FileForbidden", f"no permission to read {relative}") from None
        finally:
            os.close(fd)
        fd = inner
    return fd


def inspect(required: Requirements, participant: str, attempt: int, number: int) -> Inspection:
    """Check update `number`. Raises InvalidUpdate, TensorFileError, and the volume's OSError."""
    folder = open_folder(required.root, required.folder(participant, attempt))
    try:
        receipt = _read_receipt(folder)
        _check_receipt(receipt, required, participant, attempt)
        with TensorFile.open(UPDATE_FILE, folder, header_limit=required.header_limit) as file:
            return _check_file(file, receipt, required, number)
    finally:
        os.close(folder)


def _read_receipt(folder: int) -> Receipt:
    try:
        return Receipt.from_json(read_text(RECEIPT_FILE, RECEIPT_LIMIT, folder))
    except ValueError as error:
        missing = isinstance(error, TensorFileError) and error.reason == "FileMissing"
        raise InvalidUpdate("ReceiptMissing" if missing else "ReceiptInvalid", str(error)) from None


def _check_receipt(
    receipt: Receipt, required: Requirements, participant: str, attempt: int
) -> None:
    expected = {
        "training": required.task.uid,
        "round": required.task.round,
        "participant": participant,
        "attempt": attempt,
    }
    for name, value in expected.items():
        actual = getattr(receipt, name)
        if actual != value:
            raise InvalidUpdate(
                "ReceiptMismatch", f"the receipt's {name} is {actual!r:.80}, not {value!r}"
            )
    if receipt.base != required.base:
        message = (
            f"the update is based on {receipt.base!r:.80}, but this round uses {required.base}"
        )
        raise InvalidUpdate("BaseMismatch", message)
    roster = required.task.roster
    if roster is not None and (receipt.roster != roster or not receipt.signature):
        message = f"the update is signed for the roster {receipt.roster!r:.40}, not for {roster}"
        raise InvalidUpdate("RosterMismatch" if receipt.signature else "NotSigned", message)
    if receipt.bound != required.bound and not required.any_bound:
        message = f"the update was masked for the bound {receipt.bound}, not for {required.bound}"
        raise InvalidUpdate("BoundMismatch", message)
    if receipt.codec not in required.codecs:
        message = (
            f"the update is encoded as {receipt.codec!r:.80}, "
            f"but this round requires {required.codecs[0]!r:.80}"
        )
        raise InvalidUpdate("CodecMismatch", message)
    algorithm = algorithm_of(required.base)
    if not re.fullmatch(f"{algorithm}:[0-9a-f]{{64}}", str(receipt.digest)):
        message = f"the receipt's digest is {receipt.digest!r:.80}, not {algorithm}:<64 hex digits>"
        raise InvalidUpdate("ReceiptInvalid", message)
    if receipt.samples > MAX_SAMPLES:
        raise InvalidUpdate("ReceiptInvalid", "the receipt reports more than 2**53 samples")
    if receipt.steps > MAX_STEPS:
        raise InvalidUpdate("ReceiptInvalid", "the receipt reports more than 2**53 steps")
    # The SDK never publishes this, but strategies that ignore counts would give it full weight.
    if receipt.samples == 0:
        raise InvalidUpdate("SamplesMissing", "the receipt reports no samples")
    if required.counts_steps:
        _check_steps(receipt)


def _check_steps(receipt: Receipt) -> None:
    """Limit the steps, learning rate and norm, so that a lie cannot make the sum infinite."""
    if receipt.steps < 1 or receipt.learning_rate is None or receipt.norm is None:
        message = "the receipt must state the steps, the learning rate and the norm"
        raise InvalidUpdate("StepsMissing", message)
    if receipt.norm > MAX_NORM_PER_STEP * receipt.steps:
        message = f"a norm of {receipt.norm:.3g} is too large for {receipt.steps} steps"
        raise InvalidUpdate("ReceiptInvalid", message)
    low, high = STEP_LENGTH_RANGE
    if not low <= _step_length(receipt) <= high:
        message = (
            f"learning rate times norm is {_step_length(receipt):.3g}, outside {low:g} to {high:g}"
        )
        raise InvalidUpdate("ReceiptInvalid", message)


def _signed_fields(receipt: Receipt) -> dict[str, Any]:
    return {
        "seeds": seeds_digest(receipt.seeds),
        "bound": receipt.bound,
        "signature": receipt.signature,
        "task": receipt.task,
    }


def _step_length(receipt: Receipt) -> float:
    return (receipt.learning_rate or 0.0) * (receipt.norm or 0.0)


def _check_file(
    file: TensorFile, receipt: Receipt, required: Requirements, number: int
) -> Inspection:
    if file.size != receipt.size:
        message = f"the receipt says {receipt.size} bytes, but the file has {file.size}"
        raise InvalidUpdate("ReceiptMismatch", message)
    assert receipt.digest is not None, "checked with the receipt"
    difference = required.schema(receipt.participant).find_difference(file.tensors.values())
    if difference is not None:
        raise InvalidUpdate("SchemaMismatch", difference)
    claim = Claim(
        candidate=number,
        samples=receipt.samples,
        digest=receipt.digest,
        size=file.size,
        epsilon=None if required.task.budget is None else receipt.epsilon,
        length=_step_length(receipt) if required.counts_steps else 0.0,
        signed=_signed_fields(receipt) if required.task.roster is not None else {},
        boxes=receipt.seeds or {} if receipt.bound is not None else {},
        reading=parse_reading(file.metadata),
    )
    parts = (part for tensor in required.tensors for part in tensor.parts)
    offsets = tuple(file.data_begin + file.tensors[part.name].begin for part in parts)
    return Inspection(claim, offsets)
