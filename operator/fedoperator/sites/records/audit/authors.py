"""Who has made a decision. fedtrain has no accounts, so it names those of the machine or cluster.

An answer carries its author in the consent, from which the agent copies it to the audit log. The
author of a change to a ledger goes only into the log.
"""

import json
import os
import pwd
from collections.abc import Container
from datetime import UTC, datetime

import pydantic

from fedoperator.api.consent import AnswerAuthor, Author, ConsentSpec
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import truncate
from fedoperator.sites.records.audit import decisions
from fedoperator.sites.records.audit.log import Entry
from fedoperator.sites.records.consent.coverage import Consent

ENV = "FEDTRAIN_AUTHOR"
"""Hands the author to a `fedtrain privacy` that runs for them. Unlike a flag, a variable does no
harm if the agent's pod has an older version."""

UNKNOWN = "author unknown"
_NAME_LIMIT = 80


def find_login() -> str | None:
    """The account of this process, unless it runs in a pod, whose account is nobody's."""
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        return None
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return f"uid {os.getuid()}"


def find_caller() -> Author:
    """Whoever has started this command. Raises UsageError."""
    if ENV not in os.environ:
        return Author(via="Command", account=find_login())
    try:
        return Author.model_validate_json(os.environ[ENV])
    except pydantic.ValidationError as error:
        raise UsageError(f"${ENV} is for fedtrain's own use; unset it") from error


def clean_name(typed: str) -> str | None:
    """A name from the page, which is never rejected, because nothing may stop a withdrawal."""
    return truncate(escape.line(" ".join(typed.split())), _NAME_LIMIT) or None


def sign(old: Consent, spec: ConsentSpec, author: Author) -> ConsentSpec:
    """The answer `spec` with its author, unless the agent would take that field for a mistake."""
    if not old.status.known_context.can_name_author:
        return spec.replace(author=None)
    digest = decisions.hash_answer(spec)
    if digest == decisions.hash_answer(old.spec):
        return spec.replace(author=old.spec.author)
    signed = AnswerAuthor(**author.to_dict(), digest=digest, time=datetime.now(UTC))
    return spec.replace(author=signed)


def add_author(entry: Entry, spec: ConsentSpec, logged: Container[str]) -> Entry:
    """A decision's entry with the author of `spec`, if they have made this very decision.

    logged: The `identify` of all earlier entries. An edit that brings an earlier answer back, such
        as a copy of its file, is not the work of that answer's author.
    """
    if spec.author is None or spec.author.digest != decisions.hash_answer(spec):
        return entry
    signed = entry | {"author": spec.author.to_dict()}
    return entry if identify(signed) in logged else signed


def identify(entry: Entry) -> str:
    return json.dumps(entry.get("author"), sort_keys=True)


def describe(entry: Entry) -> str:
    """Who has made an entry's decision. A typed name comes last, so that it cannot pass for any
    other part."""
    author = entry["author"] if isinstance(entry.get("author"), dict) else {}
    account, via = author.get("account"), author.get("via")
    who = f"by {account}" if account else UNKNOWN
    if via == "Yes":
        who = f"automatically by --yes, in an agent run by {account or 'an unknown account'}"
    elif via == "Page":
        who = f"on a page served by {account or 'an unknown account'}"
    if name := author.get("typedName"):
        who += f", under the typed name “{name}”"
    return escape.line(who)
