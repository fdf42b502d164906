"""Compares consents with the audit log, so that an owner's decision is recorded however it was
made: at the prompt, with `fedtrain consent`, in an editor or with kubectl."""

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.common.formatting import pluralize
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.audit.log import Entry
from fedoperator.sites.records.consent import shown_request
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.recipe_command import find_person

GIVEN, CHANGED = "consent given", "consent changed"
WITHDRAWN, REFUSED = "consent withdrawn", "consent refused"
EVENTS = frozenset({GIVEN, CHANGED, WITHDRAWN, REFUSED})

JOINED, ROSTER, RESTORED = "site joined", "roster accepted", "restore noticed"

DISCARDED = "work discarded"
FILES_KEEP_CHANGING = "the data files have changed twice in one round"
FILES_CHANGED = "the data files have changed"
"""The reason of a discard that spares the state between rounds."""

DELETED, INVALID = "the consent was deleted or emptied", "the consent is invalid"
"""Reasons why a consent no longer has an answer."""

_PARTS = ("allow", "give", "leaves", "shown")


def name_consent(entry: Entry) -> str:
    """The name of the consent that an entry is about."""
    return f"{entry.get('training')}.{entry.get('participant')}"


def find_latest(entries: Iterable[Entry]) -> dict[str, Entry]:
    """The last recorded decision for each consent, by its name."""
    return {name_consent(entry): entry for entry in entries if entry["event"] in EVENTS}


def list_changes(name: str, spec: ConsentSpec | None, latest: Entry | None) -> list[Entry]:
    """The entries that bring the log from its `latest` decision to `spec`, which is None if the
    consent is invalid and empty if it is missing."""
    training, _, participant = name.partition(".")
    latest = latest or {"event": None}
    allowed = latest.get("uid") if latest["event"] in (GIVEN, CHANGED) else None
    allow, refuse = (None, None) if spec is None else (spec.allow, spec.refuse)
    changes: list[Entry] = []
    answered = refuse if allow is None else allow.training
    # A consent holds one answer, so that for a later training of the same name takes its place.
    replaced = {"replaces": allowed} if allowed is not None else {}
    if allowed is not None and allow is None and answered in (None, allowed):
        reason = "refused" if answered else INVALID if spec is None else DELETED
        changes.append({"event": WITHDRAWN, "uid": allowed, "reason": reason})
    is_known = refuse == latest.get("uid") and (
        latest["event"] == REFUSED or latest.get("reason") == "refused"
    )
    if refuse is not None and refuse != allowed and not is_known:
        changes.append({"event": REFUSED, "uid": refuse, **replaced})
    if spec is not None and allow is not None:
        terms, digest = _select_answer(spec), hash_answer(spec)
        given = {"uid": allow.training, "digest": digest, **_hide_variables(terms)}
        given |= _describe_person(spec) | _describe_mapping(spec.give)
        if allow.training != allowed:
            changes.append({"event": GIVEN, **given, **replaced})
        elif digest != latest.get("digest"):
            changed = list(_list_changed_fields(latest, given)) or ["give.env"]
            changes.append({"event": CHANGED, "changed": changed, **given})
    return [{"training": training, "participant": participant, **one} for one in changes]


def hash_answer(spec: ConsentSpec) -> str:
    return log.hash_line(json.dumps(_select_answer(spec), sort_keys=True).encode())


def _select_answer(spec: ConsentSpec) -> dict[str, Any]:
    fields = {*_PARTS, "live_loss", "refuse"}
    return spec.model_dump(mode="json", by_alias=True, exclude_defaults=True, include=fields)


def may_restrict(entry: Entry) -> bool:
    """Whether a decision may take something back, as all do but a consent that replaces none."""
    return entry["event"] != GIVEN or "replaces" in entry


def add_request(entry: Entry, consent: Consent) -> Entry:
    """An answer with the request as it was shown. An editor has shown the consent's status."""
    if entry["event"] not in (GIVEN, REFUSED):
        return entry
    shown, asked = shown_request.find(consent.spec), consent.status.asked
    if asked is not None and asked.training == entry["uid"]:
        shown = shown or shown_request.copy_context(consent)
        if entry["event"] == REFUSED:
            entry = entry | {"asked": asked.to_dict()}
    return entry | {"shown": shown and shown.to_dict()}


def describe_roster(consent: Consent) -> Entry | None:
    """The entry for the roster of the consent's request, if the site has accepted it."""
    asked, context = consent.status.asked, consent.status.context
    if asked is None or context is None or not asked.roster or asked.roster != context.site_roster:
        return None
    return {
        "event": ROSTER,
        "fingerprint": asked.roster,
        "members": context.members,
        "holders": context.key_holders,
    }


def _describe_person(spec: ConsentSpec) -> Entry:
    """Who counts as one person for a recipe, also if only the allowed arguments say so."""
    if (person := find_person(spec)) is None:
        return {}
    what = "one record each" if person.column is None else f"column {person.column}"
    return {"person": f"{what}, from the {'owner' if spec.give.person else 'training'}"}


def _describe_mapping(give: SiteSettings) -> Entry:
    """A summary of the owner's columns, labels and encoding for the log's table; `give` has all."""
    parts = [f"{role}={name}" for role, name in give.columns.list_pairs()] if give.columns else []
    parts += [f"{{{old}}}={new}" for old, new in (give.placeholders or {}).items()]
    if give.label_map:
        parts.append(f"{pluralize(len(give.label_map), 'word')} to labels")
    if give.file:
        parts.append(f"file {give.file}")
    if give.encoding:
        parts.append(f"encoding {give.encoding}")
    return {"mapping": "; ".join(parts)} if parts else {}


def _hide_variables(terms: Mapping[str, Any]) -> dict[str, Any]:
    """Keep the data folder, but not the values of the site's other variables, such as passwords."""
    give = terms.get("give", {})
    if "env" not in give:
        return dict(terms)
    env = {name: value if name == "DATA" else "(hidden)" for name, value in give["env"].items()}
    return {**terms, "give": {**give, "env": env}}


def _list_changed_fields(old: Entry, new: Entry) -> Iterator[str]:
    for part in _PARTS:
        if part == "shown" and part not in new:
            continue  # the log has it from the status
        before: dict[str, Any] = old[part] if isinstance(old.get(part), dict) else {}
        after: dict[str, Any] = new[part] if isinstance(new.get(part), dict) else {}
        for name in sorted(before.keys() | after.keys()):
            if before.get(name) != after.get(name):
                yield f"{part}.{name}"
    if old.get("liveLoss") != new.get("liveLoss"):
        yield "liveLoss"
