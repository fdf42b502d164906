"""What an owner adds to a request, with the flags of a command or in a form of the web page."""

import contextlib
import os
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from pathlib import Path

from fedoperator.api.adapters import BaseCopy
from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_settings import Person
from fedoperator.api.participant import Data, Scratch
from fedoperator.api.secagg_rules import PartyIdentity
from fedoperator.common.errors import OptionError, UsageError
from fedoperator.sites.records.consent import mapping, person, specs
from fedoperator.sites.records.consent.coverage import Consent


@dataclass(frozen=True, slots=True, kw_only=True)
class Choices:
    """The flags of `fedtrain consent` that add something to a request. Those that are not set leave
    the consent as it is. `columns` are ROLE=NAME, and `labels` WORD=LABEL."""

    data: str | None = None
    base: str | None = None
    scratch: str | None = None
    identity: str | None = None
    ledger: str | None = None
    person_column: str | None = None
    one_record_per_person: bool = False
    columns: Sequence[str] = ()
    labels: Sequence[str] = ()
    file: str | None = None
    encoding: str | None = None
    reset_mapping: bool = False
    live_loss: bool | None = None


def apply(
    consent: Consent, spec: ConsentSpec, choices: Choices, *, on_cluster: bool
) -> ConsentSpec:
    """`spec` with the data and everything else that the owner has chosen. Raises UsageError."""
    given = _cluster_resources(choices) if on_cluster else _local_resources(choices)
    if choices.ledger is not None:
        given["ledger"] = choices.ledger
    spec = spec.model_copy(update={"give": spec.give.model_copy(update=given)})
    if choices.person_column is not None:
        spec = person.with_answer(consent, spec, person.name_column(choices.person_column))
    elif choices.one_record_per_person:
        spec = person.with_answer(consent, spec, Person(one_record_each=True))
    if choices.reset_mapping:
        mapped = ("columns", "placeholders", "label_map", "file", "encoding")
        spec = spec.replace(give=spec.give.replace(**dict.fromkeys(mapped)))
    if choices.columns or choices.labels:
        spec = mapping.with_mapping(consent, spec, choices.columns, choices.labels)
    if choices.file is not None:
        spec = mapping.with_file(consent, spec, choices.file)
    if choices.encoding is not None:
        spec = mapping.with_encoding(consent, spec, choices.encoding)
    if choices.live_loss is not None:
        spec = spec.replace(live_loss=choices.live_loss or None)  # an older agent rejects false
    if choices.data is None or on_cluster:
        return spec
    return specs.with_data_folder(consent, spec, _resolve_directory("data", choices.data))


def parse_expiry(text: str) -> datetime:
    """A future time or the end of a day, in UTC unless it names a zone. Raises UsageError."""
    try:
        given = datetime.fromisoformat(text)
    except ValueError as error:
        raise UsageError(f"{text!r} is not a date like 2027-06-30") from error
    with contextlib.suppress(ValueError):  # it names a time too
        given = datetime.combine(date.fromisoformat(text), time(23, 59, 59))
    given = given if given.tzinfo else given.replace(tzinfo=UTC)
    if given <= datetime.now(UTC):
        raise UsageError(f"{text!r} is in the past")
    return given


def _cluster_resources(choices: Choices) -> dict[str, object]:
    given: dict[str, object] = {}
    for flag, model, field, kind in (
        ("data", Data, "claim_name", "a claim"),
        ("base", BaseCopy, "claim_name", "a claim"),
        ("scratch", Scratch, "claim_name", "an object"),
        ("identity", PartyIdentity, "secret_name", "an object"),
    ):
        if (name := getattr(choices, flag)) is not None:
            try:
                given[flag] = model(**{field: name})
            except ValueError as error:
                raise OptionError(flag, f"{name!r} is not the name of {kind}") from error
    return given


def _local_resources(choices: Choices) -> dict[str, object]:
    given: dict[str, object] = {}
    if choices.base is not None:
        given["base_folder"] = _resolve_directory("base", choices.base)
    for flag, instead in (
        ("scratch", "the agent's folder has the scratch"),
        ("identity", "give the folder to `fedtrain site run --identity`"),
    ):
        if getattr(choices, flag) is not None:
            raise OptionError(flag, f"is for a cluster; without Kubernetes, {instead}")
    return given


def _resolve_directory(flag: str, text: str) -> str:
    if not os.path.isdir(text):
        raise OptionError(flag, f"{text!r} is not a folder; name an existing one")
    return str(Path(text).resolve())
