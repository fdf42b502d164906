"""Checks the data that a person gives to a private recipe, before their answer is saved."""

import hashlib
import json
from collections.abc import Callable

from fedoperator.api.consent import ConsentSpec
from fedoperator.common import escape
from fedoperator.common.errors import FieldError
from fedoperator.runtime import data_check
from fedoperator.runtime.data_check import Reader, Verdict
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.recipe_command import RecipeCommand
from fedoperator.sites.records.ledger import charged_data

_UNUSABLE = ("UnusableRecords", "NoSamples")


def build_request(consent: Consent, spec: ConsentSpec, reader: Reader) -> str | None:
    """The check that an answer needs, if any.

    Allowing the same data again needs none, so that a training goes on after records were erased.
    Without a budget a task finds the mistakes itself, so only the form looks, and only for labels.
    """
    data = charged_data.find_data(consent, spec)
    command = RecipeCommand.parse(spec.allow)
    if spec.allow is None or spec.allow.only_evaluates or data is None or command is None:
        return None
    is_private, claim = spec.allow.budget is not None, spec.give.data
    if not is_private and (reader != "form" or claim or not command.read_labels()):
        return None
    old, before = consent.spec, consent.status.allowed
    if old.allow is None and before is not None and before.training == spec.allow.training:
        old = old.replace(allow=spec.allow, refuse=None)  # a withdrawal keeps only `give`
    if hash_reading(consent, old) == hash_reading(consent, spec):
        return None
    folder = data if claim is None else f"/{data}"  # where a temporary pod mounts a claim
    own = command.with_answers(spec.give)
    local_noise = None if spec.allow.shared_noise else spec.allow.budget
    return data_check.build_request(
        own, folder, reader, private=is_private, local_noise=local_noise
    )


def hash_reading(consent: Consent, spec: ConsentSpec) -> str:
    """Identifies the training, the data, and how the recipe would read it."""
    facts: list[object] = [charged_data.find_data(consent, spec)]
    if spec.allow is not None and (command := RecipeCommand.parse(spec.allow)):
        arguments = sorted(set(command.with_answers(spec.give).arguments))
        facts += [spec.allow.training, spec.allow.budget is None, arguments]
    return hashlib.sha256(json.dumps(facts).encode()).hexdigest()[:8]


def check(
    consent: Consent, spec: ConsentSpec, reader: Reader, run: Callable[[str], Verdict] | None = None
) -> str:
    """Raise FieldError if the data is not usable. Returns a warning if that is unknown.

    Args:
        run: Runs a request where the data is, if that is not on this machine.
    """
    if (request := build_request(consent, spec, reader)) is None:
        return ""
    # Only a trial has the tokenizer, and on a cluster the libraries for every format.
    trial = consent.status.check if spec.allow and spec.allow.budget else None
    if trial and trial.reason in _UNUSABLE and trial.id.endswith(hash_reading(consent, spec)):
        cause = escape.line(f"the last trial with these settings has failed ({trial.message})")
        raise FieldError("data", f"{cause}; correct that, and run another trial")
    verdict = run(request) if run else data_check.run(request)[0]
    if verdict.mistake:
        raise FieldError("data", describe_mistake(verdict))
    if verdict.unchecked:
        return escape.line(f"your data is not checked ({verdict.unchecked}), so run a trial")
    return ""


def describe_mistake(verdict: Verdict) -> str:
    """An owner does not know the manifest's field that names the files."""
    cause = verdict.mistake.removeprefix("recipe.data.files: ")
    return escape.line(cause.replace("recipe.data.testFiles: ", "in the test files, "))
