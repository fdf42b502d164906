"""Reads the gateway's answer to `GET /v1/offers`, which names all work of the site."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from fedoperator.resources.site_protocol import InvalidOffer, Offer
from fedoperator.rounds.observed import Problem
from fedoperator.sites.base_model_files import is_base_file

MAX_BASE_FILES = 2000
"""Largest number of files of a base model."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OfferedTask:
    """One piece of work for the site, from the gateway's answer.

    offer: what the site is asked to do, or None if the agent refuses the offer. unfit: why the
    agent refuses the offer. files: name → size of each file of the global model. base_files: the
    same for the base model that the offer names. state: the work's state, as the gateway knows it.
    """

    offer: Offer | None = None
    files: Mapping[str, int] = field(default_factory=dict)
    base_files: Mapping[str, int] = field(default_factory=dict)
    state: str = "Pending"
    invalid: Problem | None = None

    @property
    def is_finished(self) -> bool:
        """Whether the gateway knows that the work has succeeded or failed."""
        return self.state in ("Succeeded", "Failed")


def parse(document: Any) -> tuple[str, dict[str, OfferedTask]]:
    """The answer's mark, which is a hash of the site's work, and a dict: id → piece of work. Raises
    ValueError."""
    try:
        cursor, work = document["mark"], document["work"].items()
        return str(cursor), {str(name): _parse_entry(name, entry) for name, entry in work}
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError("the answer does not list the work of this site") from error


def _parse_entry(name: str, entry: Mapping[str, Any]) -> OfferedTask:
    state = str(entry.get("state"))
    try:
        offer = Offer.from_document(entry["offer"])
        if offer.id != name:
            raise InvalidOffer("OfferInvalid", f"the offer of {name[:120]!r} is about {offer.id}")
        files = {str(file): int(size) for file, size in entry["files"].items()}
        base_files = {} if offer.base is None else _read_base_files(entry, offer.base.size)
    except InvalidOffer as error:
        return OfferedTask(state=state, invalid=Problem(reason=error.reason, message=str(error)))
    return OfferedTask(offer=offer, files=files, base_files=base_files, state=state)


def _read_base_files(entry: Mapping[str, Any], total: int) -> dict[str, int]:
    """Name → size of the base model's files. total: the size that the owner is asked to allow.
    Raises Unfit."""
    files = dict(entry.get("baseFiles", {}).items())
    if not files:
        raise InvalidOffer(
            "BaseModelMissing", "the gateway does not have the files of the base model"
        )
    if len(files) > MAX_BASE_FILES:
        raise InvalidOffer("OfferInvalid", f"baseFiles: there are more than {MAX_BASE_FILES} files")
    for name, size in files.items():
        if not is_base_file(name):
            message = f"baseFiles: {name[:120]!r} is not safetensors, a config or a tokenizer"
            raise InvalidOffer("OfferInvalid", message)
        if type(size) is not int or size < 0:
            raise InvalidOffer("OfferInvalid", f"baseFiles: {name} has no valid size")
    if sum(files.values()) != total:
        raise InvalidOffer(
            "OfferInvalid", f"baseFiles: the sizes do not add up to base.size, {total}"
        )
    return files
