"""Compares a request with the owner's last consent, for the prompt, `describe` and the page."""

import difflib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_permissions import HubBaseModel, Permissions
from fedoperator.api.consent_status import RequestContext
from fedoperator.common import escape
from fedoperator.common.formatting import truncate
from fedoperator.sites.records.consent import (
    earlier,
    protection_changes,
    request_text,
    script_changes,
    shown_request,
)
from fedoperator.sites.records.consent.change import Change as Change
from fedoperator.sites.records.consent.change import Changes as Changes
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.layout import quote
from fedoperator.sites.records.consent.overview import CLAIM, Overview
from fedoperator.sites.records.consent.protection_changes import list_texts
from fedoperator.sites.records.consent.recipe_command import RecipeCommand
from fedtrain.contract import RECIPE_OPTIONS

_MAX_VALUE_LENGTH = 200
_LABEL_OPTIONS = (RECIPE_OPTIONS["labels"].name, RECIPE_OPTIONS["labelMap"].name)


def compare(
    consent: Consent, last: Consent | None, out: Path | None, spec: ConsentSpec | None = None
) -> Changes | None:
    """How the consent's request differs from what `last` allows, or None for a first request.

    Args:
        last: What `earlier.find` returns.
        out: The agent's --out, or None on a cluster, where the image's digest covers the scripts.
        spec: The answer that the owner is offered. Default: `earlier.propose_spec`.
    """
    if last is None or (old := last.spec.allow) is None or consent.status.asked is None:
        return None
    spec = spec or earlier.propose_spec(consent, last, datetime.now(UTC))
    new, context = spec.allow, consent.status.known_context
    assert new is not None
    folder = Path(context.scripts_folder or ".")
    holders = earlier.find_key_holders(last), context.key_holders
    found = [
        *protection_changes.compare_budgets(old, new),
        *protection_changes.compare_rosters(old.roster, new.roster, *holders),
        *(() if out is None else script_changes.compare(old.scripts, new.scripts, folder, out)),
        *_compare_introductions(last.spec, context),
        *_compare_start(last.spec, Overview.of(consent, spec)),
        *_compare_commands(old, new),
        *_compare_variables(old, new),
        *_compare_base_models(old.base, new.base),
        *_compare_tasks(old, new),
        *protection_changes.compare_outputs(last.spec, spec),
    ]
    found.sort(key=lambda change: not change.is_weaker)
    items = tuple(replace(change, text=escape.line(change.text)) for change in found)
    start = "" if old.training == new.training else "This is a new training. "
    what = "This has changed" if items else "Nothing that a consent covers has changed"
    which = "under the same name" if last.name == consent.name and start else last.name
    headline = escape.line(
        f"{start}{what} since your last consent ({which}){':' if items else '.'}"
    )
    return Changes(since=last.name, headline=headline, items=items)


def _compare_introductions(last: ConsentSpec, context: RequestContext) -> Iterator[Change]:
    for name, old, new in shown_request.list_changes(shown_request.find(last), context):
        yield Change(name.capitalize(), f"The {name} is now {quote(new)}; it was {quote(old)}.")


def _compare_start(last: ConsentSpec, overview: Overview) -> Iterator[Change]:
    """A starting model that exists already, and the members who are new."""
    shown, context = shown_request.find(last), overview.context
    is_given = context.start is not None and context.start.source != "Script"
    if shown is not None and shown.training == overview.allow.training:
        if (shown.start, shown.members) == (context.start, context.members):
            return
    elif is_given:
        yield Change("Model", f"{overview.name_start()} is the starting point, {CLAIM}.")
    if newcomers := overview.describe_newcomers(shown.members if shown else None):
        if is_given:
            newcomers += f" They would get a model that {overview.describe_learning()}."
        yield Change("Members", newcomers, is_weaker=bool(context.has_learned_here))


def _compare_commands(old: Permissions, new: Permissions) -> Iterator[Change]:
    if old.image != new.image:
        text = f"The image is now {quote(new.image)}; it was {quote(old.image)}."
        yield Change("Image", f"{text} Any of the code in it may have changed.")
    if (old.command, old.args) == (new.command, new.args):
        return
    before, after = RecipeCommand.parse(old), RecipeCommand.parse(new)
    if before is not None and after is not None and before.launcher == after.launcher:
        yield from list(_compare_recipes(before, after)) or [
            Change("Recipe", "Its settings are the same, but are written differently.")
        ]
        return
    if before is not None and after is None:
        yield Change("Recipe", "The command is no longer one of fedtrain's own recipes.")
    was, now = [*old.command, *old.args], [*new.command, *new.args]
    edits = [
        _describe_edit(was[start:end], now[first:last])
        for kind, start, end, first, last in difflib.SequenceMatcher(None, was, now).get_opcodes()
        if kind != "equal"
    ]
    more = "; and more" if len(edits) > 5 else ""
    what = "; ".join(edits[:5]) or "its words are divided differently into command and arguments"
    yield Change("Command", f"The command has changed: {what}{more}.")


def _describe_edit(was: Sequence[str], now: Sequence[str]) -> str:
    if was and now:
        return f"{list_texts(now)} in place of {list_texts(was)}"
    return f"{list_texts(now)} added" if now else f"{list_texts(was)} removed"


def _compare_templates(old: dict[str, str], new: dict[str, str]) -> Iterator[Change]:
    for role in old | new:
        was, now = (quote(one[role]) if role in one else "none" for one in (old, new))
        if was != now:
            yield Change("Recipe", f"The template of the {role} is now {now}; it was {was}.")


def _compare_recipes(old: RecipeCommand, new: RecipeCommand) -> Iterator[Change]:
    for name in dict.fromkeys(name for name, _ in (*new.options, *old.options)):
        was, now = old.list_values(name), new.list_values(name)
        if old.has_flag(name) != new.has_flag(name):
            yield Change("Recipe", f"{name} is {'now' if new.has_flag(name) else 'no longer'} set.")
        elif was != now and name not in (*_LABEL_OPTIONS, RECIPE_OPTIONS["templates"].name):
            yield Change("Recipe", f"{name} is now {list_texts(now)}; it was {list_texts(was)}.")
    yield from _compare_templates(old.read_templates(), new.read_templates())
    was, now = old.read_labels(), new.read_labels()
    yield from _compare_names("Labels", "Labels", was, now)
    if was != now and set(was) == set(now):
        yield Change("Labels", "The labels are in another order.")
    before, after = old.read_label_map(), new.read_label_map()
    if words := [word for word in before | after if before.get(word) != after.get(word)]:
        text = f"Words that the coordinator now reads differently: {list_texts(words)}."
        yield Change("Labels", text)


def _compare_names(
    topic: str, what: str, old: Iterable[str], new: Iterable[str]
) -> Iterator[Change]:
    was, now = dict.fromkeys(old), dict.fromkeys(new)
    for verb, names, others in (("added", now, was), ("removed", was, now)):
        if changed := [name for name in names if name not in others]:
            yield Change(topic, f"{what} {verb} since your last consent: {list_texts(changed)}.")


def _compare_variables(old: Permissions, new: Permissions) -> Iterator[Change]:
    for name in sorted(old.env.keys() | new.env.keys()):
        was, now = old.env.get(name), new.env.get(name)
        if was != now:
            then, since = (_describe_value(one) for one in (was, now))
            yield Change("Variables", f"{_describe_value(name)} is now {since}; it was {then}.")
    yield from _compare_names("Parameters", "Parameters", old.parameters, new.parameters)


def _describe_value(value: str | None) -> str:
    return "not set" if value is None else quote(truncate(value, _MAX_VALUE_LENGTH))


def _compare_base_models(old: HubBaseModel | None, new: HubBaseModel | None) -> Iterator[Change]:
    if old == new:
        return
    then, now = (
        "none from the Hub" if one is None else f"{quote(one.hub)} at commit {quote(one.commit)}"
        for one in (old, new)
    )
    if then == now:
        yield Change("Base model", "The base model has the same name and commit, but other files.")
    else:
        yield Change("Base model", f"The base model is now {now}; it was {then}.")


def _compare_tasks(old: Permissions, new: Permissions) -> Iterator[Change]:
    for verb, roles, others in (
        ("also", new.roles, old.roles),
        ("no longer", old.roles, new.roles),
    ):
        if changed := [request_text.TASKS[role] for role in roles if role not in others]:
            yield Change("Tasks", f"Your site may {verb} be asked to {', '.join(changed)}.")
    then, now = (request_text.describe_limits(one.most) for one in (old, new))
    if then != now:
        yield Change("Resources", f"A task may now use {now} (before: {then}).")
