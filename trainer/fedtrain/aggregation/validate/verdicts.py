"""Encodes which updates were accepted or rejected, compactly enough for a termination message.

That message is all the operator can read: it mounts no volume, and may not read pod logs.
"""

import json
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from fedtrain.contract import MESSAGE_LIMIT, AggregateTask, Exit, Message
from fedtrain.errors import FedtrainError
from fedtrain.files.manifest import Accepted, Manifest, Rejected

_KEYS = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_MAX_DETAILS = 8
_MAX_DETAIL_LENGTH = 160
_MARGIN = 400
"""Bytes reserved for the message's text, so that `Message.encode` does not shorten the result."""


class VerdictsError(FedtrainError):
    """Too few valid updates are left, so the operator must decide how the round continues."""

    exit = Exit.VERDICTS

    def __init__(self, reason: str, message: str, result: Mapping[str, Any]) -> None:
        super().__init__(reason, message)
        self.result = result


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdicts:
    """The verdicts on `candidates`, each a (participant, attempt), in the task's order."""

    candidates: Sequence[tuple[str, int]]
    accepted: Sequence[Accepted]
    rejected: Sequence[Rejected]

    def to_result(self, measured: Mapping[str, Any], missing: Sequence[str]) -> dict[str, Any]:
        """The termination message's result: all verdicts and reasons, then as many details as fit.

        missing: participants whose samples and digest the operator still needs.
        """
        rejected = {(entry.participant, entry.attempt): entry for entry in self.rejected}
        keys: dict[str, str] = {}
        verdicts = ""
        for candidate in self.candidates:
            entry = rejected.get(candidate)
            if entry is not None and entry.reason not in keys:
                keys[entry.reason] = _KEYS[len(keys) % len(_KEYS)]
            verdicts += "." if entry is None else keys[entry.reason]
        reasons = {key: reason for reason, key in keys.items()}
        result = {**measured, "verdicts": verdicts, "reasons": reasons}
        known = {entry.participant: entry for entry in self.accepted}
        filled = {name: known[name].receipt for name in missing if name in known}
        details = {
            e.participant: e.sentence[:_MAX_DETAIL_LENGTH] for e in self.rejected[:_MAX_DETAILS]
        }
        if measured:
            result = {**result, "spread": self._spread()}
        result = _add_what_fits(_add_what_fits(result, "filled", filled), "details", details)
        whole = {**result, **self._norms_and_cosines()}
        return whole if measured and _free_bytes(whole) >= 0 else result

    def _norms_and_cosines(self) -> dict[str, list[Any]]:
        """The norm and the cosine of each accepted update, in the task's order."""
        known = {(entry.participant, entry.attempt): entry for entry in self.accepted}
        ordered = [known[candidate] for candidate in self.candidates if candidate in known]
        cosines = [None if e.cosine is None else _round(e.cosine) for e in ordered]
        # The norm of a sealed update is unknown.
        norms = [None if e.seeds is not None else _round(e.norm) for e in ordered]
        return {"norms": norms, "cosines": cosines}

    def _spread(self) -> dict[str, list[float]]:
        """Minimum, median and maximum of the norms and cosines, which always fit into a message."""
        each = self._norms_and_cosines()
        known = {key: [v for v in each[key] if v is not None] for key in ("norms", "cosines")}
        return {
            key: [min(values), _round(statistics.median(values)), max(values)]
            for key, values in known.items()
            if values
        }


def summarize(task: AggregateTask, manifest: Manifest, measured: dict[str, Any]) -> dict[str, Any]:
    """Build the termination message's result for a published manifest."""
    verdicts = Verdicts(
        candidates=task.candidates, accepted=manifest.accepted, rejected=manifest.rejected
    )
    published = {"digest": manifest.digest, "bytes": manifest.counters.get("bytes", 0)}
    return verdicts.to_result({**published, **measured}, task.missing)


def _free_bytes(result: Mapping[str, Any]) -> int:
    """The bytes that are still free in a termination message that holds `result`."""
    whole = {**json.loads(Message().encode()), "result": result}
    return MESSAGE_LIMIT - _MARGIN - len(json.dumps(whole, separators=(",", ":")))


def _round(value: float) -> float:
    return float(f"{value:.3g}")


def _add_what_fits(result: dict[str, Any], key: str, entries: Mapping[str, Any]) -> dict[str, Any]:
    """Add to `result`, under `key`, as many of `entries` as fit into a termination message."""
    chosen: dict[str, Any] = {}
    room = _free_bytes({**result, key: {}})
    for name, entry in entries.items():
        room -= len(json.dumps({name: entry}, separators=(",", ":")))
        if room < 0:
            break
        chosen[name] = entry
    return {**result, key: chosen} if chosen else result
