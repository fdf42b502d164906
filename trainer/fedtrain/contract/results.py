"""How a process reports its result: exit code, receipt and termination message."""

import dataclasses
import enum
import errno
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from fedtrain.contract.adapter_width import report_width
from fedtrain.contract.counts import find_counts_file
from fedtrain.contract.result_warnings import WARNING_KEY
from fedtrain.contract.roles import Product, Role
from fedtrain.contract.tasks import omit_new_fields

MESSAGE_LIMIT = 12 * 1024 // 6
"""Maximum size of a termination message, in bytes. The kubelet splits 12 KiB evenly among the
containers of a pod, so this leaves room for five injected sidecars."""

RECEIPT_VERSION = 1

METRICS_LIMIT = 20
METRIC_NAME = r"^[^\x00-\x1f\x7f-\x9f]{1,64}$"
"""Pattern of a metric's name: one line of up to 64 characters."""


class Exit(enum.IntEnum):
    """Exit codes of every process started for a training (after BSD's sysexits.h)."""

    OK = 0
    CONTRACT = 64
    """The script broke the contract (no submit, unknown tensor); a retry does not help."""
    DATA = 65
    """The participant's data or model cannot be used; a retry does not help."""
    VERDICTS = 66
    """The process rejected updates; the operator acts on the verdicts in its message."""
    EXCHANGE = 74
    """The exchange volume is full or not writable; this failure does not use up a retry."""
    TRY_AGAIN = 75
    """A temporary failure; the next attempt uses up one of the allowed retries."""


def is_disk_full(error: OSError) -> bool:
    """Whether a write failed because of a full volume, a quota, or a limit for the file's size."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


BUDGET_SPENT = "BudgetSpent"
"""Reason of an attempt that trained nothing because the round would exceed the privacy budget. The
operator does not count it as a failure."""

STEP_LENGTH_RANGE = 1e-9, 1e9
"""Bounds of learning rate times norm in a receipt. They keep the factors by which the aggregator
scales updates far below the limit of fp32, even if a participant lies."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt:
    """The content of `receipt.json`. An attempt's result counts as published once this file exists.

    Attributes:
        base: digest of the global model that was trained or evaluated.
        digest: digest of the published tensors, or None after an evaluation.
        size: size of the published safetensors file in bytes.
        steps, learning_rate: number of optimizer steps in the round, and their mean learning rate.
        norm: ‖a‖₁ of the factors with which gradients enter the update, if the strategy needs it.
        metrics: what the script measured. In an evaluation, NaN stands for any value that is not
            finite.
        codec: encoding of the update's parameters, or None for fp32.
        before: the global model's metrics before the participant fine-tuned it for itself.
        epsilon: privacy budget that the participant has spent so far, including this attempt.
        roster: fingerprint of the participant's roster.
        seeds: for each key holder, the encrypted seeds of the masks that hide an update.
        bound: the norm to which the update was clipped before it was masked. With shared noise,
            the value of 2³¹ integer units, at which a sum wraps around.
        signature: the participant's signature of the update; see `fedtrain.identity`.
        task: digest of the task that the participant was given, or None with a roster of version 1.
            With shared noise, it also covers the noise and the names of the trained tensors.
    """

    version: int = RECEIPT_VERSION
    training: str
    round: int
    participant: str
    attempt: int
    base: str | None
    digest: str | None
    size: int
    samples: int
    steps: int = 0
    learning_rate: float | None = None
    norm: float | None = None
    seconds: float = 0.0
    metrics: Mapping[str, float] = field(default_factory=dict)
    codec: Mapping[str, Any] | None = None
    before: Mapping[str, float] = field(default_factory=dict)
    epsilon: float | None = None
    roster: str | None = None
    seeds: Mapping[str, str] | None = None
    bound: float | None = None
    signature: str | None = None
    task: str | None = None

    def to_json(self) -> str:
        document = omit_new_fields(dataclasses.asdict(self))
        return json.dumps(document, indent=1, sort_keys=True) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Parse a receipt. Raises ValueError with a one-line message if `text` is not one."""
        try:
            receipt = cls(**json.loads(text, object_pairs_hook=_reject_duplicate_keys))
        except (ValueError, TypeError, RecursionError) as error:
            raise ValueError(f"not a receipt: {error}") from error
        if not isinstance(receipt.seeds, Mapping | None):
            raise ValueError("not a receipt: seeds must be texts by name")
        names = ("version", "round", "attempt", "size", "samples", "steps")
        whole = [getattr(receipt, name) for name in names]
        if any(type(number) is not int or number < 0 for number in whole):
            raise ValueError(f"not a receipt: {', '.join(names)} must be whole numbers from 0")
        # The bound's limit is above the largest strategy.normBound, which is 1e15.
        limits = {"learning_rate": 1e12, "norm": 1e12, "epsilon": 1e12, "bound": 1e16}
        for name, limit in limits.items():
            number = getattr(receipt, name)
            # The checks of a number's type and range also refuse a bool, infinity and NaN.
            if number is not None and not (type(number) in (int, float) and 0 < number < limit):
                raise ValueError(f"not a receipt: {name} must be a positive number below {limit:g}")
        texts = [receipt.roster, receipt.signature, receipt.task, *(receipt.seeds or {}).values()]
        if any(not isinstance(text, str | None) for text in texts):
            raise ValueError("not a receipt: roster, signature, task and seeds must be texts")
        if receipt.version != RECEIPT_VERSION:
            raise ValueError(f"receipt version {receipt.version} is not {RECEIPT_VERSION}")
        return receipt


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    document = dict(pairs)
    if len(document) != len(pairs):
        raise ValueError("a JSON object has the same key twice")
    return document


_RESULT_FIELDS: Mapping[Role, tuple[str, ...]] = {
    Role.INIT: ("digest", "size", "base_model"),
    Role.TRAIN: ("digest", "samples", "steps", "seconds", "metrics", "epsilon"),
    Role.OPEN: ("digest",),
    Role.EVALUATE: ("samples", "metrics"),
    Role.PERSONALIZE: ("samples", "seconds", "metrics", "before"),
    Role.ALONE: ("samples", "metrics"),
}


def parse_result(role: Role, text: str, folder: Path | None = None) -> dict[str, Any]:
    """Read a participant's result from its receipt, or from the manifest if it made the initial
    model. With its `folder`, the result also says whether it has counts, how wide the model is, or
    which earlier attempt has made the update. Raises ValueError if `text` is neither."""
    try:
        document = json.loads(text)
    except RecursionError as error:
        raise ValueError(str(error)) from error
    if not isinstance(document, dict):
        raise ValueError(f"it holds a {type(document).__name__}, not an object")
    result = {name: document[name] for name in _RESULT_FIELDS[role] if name in document}
    if folder and role.traits.product is Product.METRICS and find_counts_file(folder):
        result["counts"] = True
    if folder and role is Role.TRAIN and str(document.get("attempt", folder.name)) != folder.name:
        result["attempt"] = document["attempt"]
    if folder and role is Role.INIT:
        result |= report_width(folder)
    return result


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A termination message: why a process ended, and its results.

    Attributes:
        reason: why the process ended, as a CamelCase word for conditions, events and metrics.
        message: the same in one sentence for the user.
        result: the results by name. INIT reports digest, size and base_model; TRAIN digest,
            samples, steps, seconds, metrics and epsilon; EVALUATE and ALONE samples and metrics;
            PERSONALIZE samples, seconds, metrics and before. These three add `counts: true` if they
            published counts, and SCORE reports metrics, before and labels, which is a packed
            `LabelTable`. AGGREGATE reports digest, verdicts, reasons, details, filled, bytes,
            seconds, peakMemory, residual, exchangeFree, exchangeSize, spread, norms, cosines, and
            with secure aggregation meanNorm, the L2 norm of the mean. So that a thousand fit,
            `verdicts` has one character for each candidate: a dot if it was accepted, otherwise a
            key of `reasons`. TRAIN adds the minimum and the colluders of a roster for shared noise,
            and INIT may add `withoutNoise: true` and the `width` of an adapter's model.
    """

    reason: str = "Completed"
    message: str = ""
    result: Mapping[str, Any] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Encode the message in at most MESSAGE_LIMIT bytes: cut `message` first, `result` last."""
        essential = {k: v for k, v in self.result.items() if k not in ("details", WARNING_KEY)}
        for text in (self.message[:2000], self.message[:200]):
            for result in (self.result, essential):
                document = {"reason": self.reason[:80], "message": text, "result": dict(result)}
                data = json.dumps(document, separators=(",", ":"), sort_keys=True).encode()
                if len(data) <= MESSAGE_LIMIT:
                    return data
        cut = {"reason": self.reason[:80], "message": self.message[:200], "result": {}}
        return json.dumps(cut, separators=(",", ":"), sort_keys=True).encode()

    @classmethod
    def decode(cls, text: str) -> Self | None:
        """Read the message in a container's status, or None if fedtrain did not write it."""
        try:
            # Half a surrogate pair cannot be encoded as UTF-8, so `encode` writes a question mark.
            whole = json.dumps(json.loads(text), ensure_ascii=False)
            document = json.loads(whole.encode("utf-8", "replace"))
        except ValueError, RecursionError:
            return None
        if not isinstance(document, dict) or not isinstance(document.get("reason"), str):
            return None
        result = document.get("result")
        return cls(
            reason=re.sub(r"[^A-Za-z0-9]", "", document["reason"])[:80] or "Failed",
            message=str(document.get("message", "")),
            result=result if isinstance(result, dict) else {},
        )
