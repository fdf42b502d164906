"""Describes a request for consent in words.

The coordinator's text comes first and the site's own facts last, next to the prompt, so that a long
command cannot push them off the screen.
"""

from collections.abc import Iterator, Mapping

from fedoperator.api import fast_network
from fedoperator.api.consent import DEFAULT_LEDGER, ConsentSpec
from fedoperator.api.consent_permissions import Permissions, TaskLimits
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.consent_status import RequestContext
from fedoperator.common.formatting import join_first, pluralize
from fedoperator.runtime.local_commands import NO_IMAGE
from fedoperator.sites.records.consent import (
    network_text,
    person,
    recipe_text,
    script_digests,
    shared_noise,
)
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.layout import Row, format_rows, quote, quote_all
from fedoperator.sites.records.consent.overview import Overview
from fedoperator.sites.records.consent.recipe_command import RecipeCommand
from fedoperator.verdicts import guarantee
from fedtrain.common.sizes import format_bytes
from fedtrain.contract import DATA_ENV, explain_overlap

_MAX_SCRIPTS = 8
_NOT_IN_TRIALS = ("Tasks", "Sends", "Training", "Rounds", "Scratch", "Updates", "Expires")
TASKS = {
    "Init": "create the initial model",
    "Train": "train",
    "Evaluate": "evaluate",
    "Personalize": "personalize",
    "Open": "open masked sums",
    "Alone": "train alone",
}


def describe_request(
    consent: Consent, spec: ConsentSpec, *, on_cluster: bool = False, is_trial: bool = False
) -> list[str]:
    """Printable lines that say what `spec` allows, with the facts in the consent's status. Those
    of a trial say only what it runs, and on which data."""
    return format_rows(list_rows(consent, spec, on_cluster=on_cluster, is_trial=is_trial))


def list_rows(
    consent: Consent, spec: ConsentSpec, *, on_cluster: bool = False, is_trial: bool = False
) -> list[Row]:
    """The rows of `describe_request`, before they are wrapped."""
    allow, context = spec.allow, consent.status.known_context
    assert allow is not None
    rows = [
        *(() if is_trial else Overview.of(consent, spec).list_rows()),
        *_describe_command(allow, spec.give, on_cluster),
        *recipe_text.describe_rows(consent, spec, on_cluster=on_cluster),
        *_describe_scripts(allow, context),
        *_describe_base_model(allow, spec.give),
        ("Tasks", _describe_tasks(allow)),
        ("Resources", describe_limits(allow.most)),
        ("Sends", _describe_outputs(allow, spec)),
        *(() if is_trial else [("", _describe_progress(allow, spec, context))]),
        *(() if is_trial else _describe_readiness(allow, context)),
        *(() if is_trial else _describe_initial_model(allow)),
        *(() if is_trial else _describe_counts(allow, spec)),
        ("Coordinator", quote(context.coordinator) if context.coordinator else "not recorded"),
        ("Training", allow.training),
        ("Rounds", _describe_rounds(allow, context)),
        ("Data", describe_data(consent, spec, on_cluster=on_cluster)),
        *person.describe_rows(consent, spec),
        *_describe_cluster_settings(spec.give),
        ("Updates", _describe_protection(allow, context)),
        *(() if is_trial else _describe_trust(allow, context)),
        *(() if is_trial else _describe_privacy(consent, allow, spec.give)),
        *([("Network", network_text.describe(context.network))] if on_cluster else ()),
        ("Expires", "never" if allow.until is None else f"{allow.until:%Y-%m-%d %H:%M %Z}"),
    ]
    return [row for row in rows if not (is_trial and row[0] in _NOT_IN_TRIALS)]


def describe_data(consent: Consent, spec: ConsentSpec, *, on_cluster: bool = False) -> str:
    """The data that the script gets under `spec`, and who has chosen it."""
    give, context = spec.give, consent.status.known_context
    theirs = None if spec.allow is None else spec.allow.env.get(DATA_ENV)
    kept = ", kept from an earlier training of this name" if is_inherited(consent, spec) else ""
    if on_cluster and give.data is None:
        return "none; name a claim with --data"
    if on_cluster and give.data is not None:
        return f"the claim {give.data.claim_name}, read-only at {quote(give.data.mount_path)}{kept}"
    if DATA_ENV in give.env:
        return quote(give.env[DATA_ENV]) + kept
    if theirs is not None:
        return f"{quote(theirs)}, which the coordinator has chosen"
    if context.data_folder is not None:
        return f"{quote(context.data_folder)}, from ${DATA_ENV} in the agent's environment"
    return "no folder is set"


def find_data_folder(consent: Consent, spec: ConsentSpec) -> str | None:
    """Without Kubernetes, the folder that the script gets as its data, whoever has chosen it."""
    context = consent.status.known_context
    theirs = {} if spec.allow is None else spec.allow.env
    return spec.give.env.get(DATA_ENV, theirs.get(DATA_ENV, context.data_folder))


def has_data(consent: Consent, spec: ConsentSpec, *, on_cluster: bool) -> bool:
    return (spec.give.data if on_cluster else find_data_folder(consent, spec)) is not None


def is_inherited(consent: Consent, spec: ConsentSpec) -> bool:
    """Whether `spec` gives a training the data that the owner had chosen for another one."""
    old = consent.spec
    answered = old.refuse if old.allow is None else old.allow.training
    if spec.allow is None or answered in (None, spec.allow.training):
        return False
    before, now = ((one.give.data, one.give.env.get(DATA_ENV)) for one in (old, spec))
    return before == now and any(now)


def _describe_command(allow: Permissions, give: SiteSettings, on_cluster: bool) -> Iterator[Row]:
    if on_cluster:
        yield "Image", quote(allow.image)
    elif allow.image != NO_IMAGE:
        yield "Image", f"{quote(allow.image)} (unused, because this site runs no containers)"
    words = quote_all(recipe_text.abridge_command(allow), " ")
    own = "the image's entry point " if on_cluster else "(empty) "
    yield "Command", words if allow.command else own + words
    variables = [
        f"{quote(name)}={quote(value)}" for name, value in allow.env.items() if name not in give.env
    ]
    variables += [
        f"{quote(name)}={quote(value)} (yours)"
        for name, value in give.env.items()
        if name != DATA_ENV or on_cluster
    ]
    for index, variable in enumerate(variables):
        yield "" if index else "Variables", variable
    if allow.parameters:
        yield "Parameters", f"{quote_all(allow.parameters)} (the coordinator sets their values)"
        yield "", "A change of value needs no new consent."


def _describe_scripts(allow: Permissions, context: RequestContext) -> Iterator[Row]:
    if allow.scripts is None:
        return
    where = f" in {quote(context.scripts_folder)}" if context.scripts_folder else ""
    if allow.scripts:
        words = {*allow.command, *allow.args}
        names = sorted(allow.scripts, key=lambda name: (name not in words, name.count("/"), name))
        yield "Scripts", join_first([quote(name) for name in names], _MAX_SCRIPTS) + where
        digest = script_digests.combine(allow.scripts).removeprefix("sha256:")[:12]
        yield "", f"Their digest is {digest}. A change needs your consent again."
    else:
        yield "Scripts", f"none{where}"
    if context.has_unchecked_scripts:
        yield "", "There are too many files to check them all; give the scripts their own folder."


def _describe_base_model(allow: Permissions, give: SiteSettings) -> Iterator[Row]:
    own = f"the claim {give.base.claim_name}" if give.base else quote(give.base_folder or "")
    files, label = "Its files, with the tokenizer and chat template,", "Base model"
    if (base := allow.base) is not None:
        yield label, f"{quote(base.hub)} at commit {quote(base.commit)}"
        yield "", base.digest
        label = ""
    if give.base or give.base_folder:
        yield label, f"{files} come from your copy in {own}."
    elif base is not None:
        download = f"The site will download the base model ({format_bytes(base.size)}) once"
        yield label, f"{files} come from the coordinator, unless you pass your copy as --base."
        yield "", f"{download} and keep it, unless it has it already."
    elif RecipeCommand.parse(allow) is not None:
        yield label, "none yet; name your own copy with --base"


def _describe_tasks(allow: Permissions) -> str:
    """A consent covers all roles, so that the owner is asked once, but few trainings use them."""
    roles = [role for role in allow.roles if role != "Open" or allow.roster is not None]
    main = "Evaluate" if allow.only_evaluates else "Train"
    parts = [TASKS[role] for role in roles if role == main]
    if extras := [TASKS[role] for role in roles if role != main]:
        parts.append(f"if asked, {', '.join(extras)}")
    return "; ".join(parts) or "none"


def describe_limits(most: TaskLimits) -> str:
    ranks = most.processes_per_node
    each = "" if ranks is None else f" with {ranks} process{'' if ranks == 1 else 'es'}"
    text = (
        f"up to {pluralize(most.nodes, 'node')}{each}{' each' if each and most.nodes > 1 else ''}"
    )
    limits = [f"{quote(name)}={quote(str(limit))}" for name, limit in most.resources.items()]
    return f"{text}; per node {', '.join(limits)}" if limits else text


def _describe_outputs(allow: Permissions, spec: ConsentSpec) -> str:
    command = RecipeCommand.parse(allow)
    tensors = "the adapter" if command and command.has_flag("--lora") else "all tensors"
    if allow.tensors is not None and allow.tensors.include is not None:
        tensors = f"the tensors {quote_all(allow.tensors.include)}"
    if allow.tensors is not None and allow.tensors.exclude:
        tensors += f" except {quote_all(allow.tensors.exclude)}"
    if allow.budget is not None and allow.only_evaluates:
        return "no updates; metrics stay at the site"
    if allow.budget is not None:
        noise = "noise" if allow.shared_noise is None else "your part of the noise"
        return f"updates of {tensors}, with {noise}; metrics stay at the site"
    metrics = "the script's metrics"
    if spec.leaves is not None:
        names = quote_all(spec.leaves.metrics)
        metrics = f"the metrics {names}" if names else "no metrics"
    if allow.only_evaluates:
        return f"the number of samples; {metrics}"
    return f"updates of {tensors}; the numbers of samples and steps; {metrics}"


def _describe_progress(allow: Permissions, spec: ConsentSpec, context: RequestContext) -> str:
    start = "During a round, the coordinator sees"
    if allow.budget is not None:
        return f"{start} only that the task is running."
    figures = f"{start} your steps, speed, GPU memory and times"
    is_sealed = allow.roster is not None and context.is_roster_read and context.key_holders
    if not spec.allows_live_loss or is_sealed or allow.only_evaluates:
        return f"{figures}, but not the loss."
    is_open = allow.roster is None or context.key_holders == []
    unless = "" if is_open else " unless there is secure aggregation"
    return f"{figures}, and the training loss{unless}."


def _describe_readiness(allow: Permissions, context: RequestContext) -> Iterator[Row]:
    if not context.probes or allow.budget is None:
        return
    text = (
        "Before round 1, your site runs the task on your data up to its first step, perhaps "
        "several times, and tells the coordinator only whether it is ready. That shows whether "
        "your files fit and your limit has room"
    )
    if allow.shared_noise is None:
        text += (
            ", and can reveal the one noisy count of your people. Even if the training never "
            "starts, that count costs about a fifth of its epsilon"
        )
    yield "", f"{text}."


def _describe_initial_model(allow: Permissions) -> Iterator[Row]:
    if "Init" not in allow.roles:
        return
    if RecipeCommand.parse(allow) is not None:
        yield "", "The initial model, if your site creates it, is made without your data."
    else:
        risk = "The script can read your data for it, and no epsilon or limit covers that."
        yield "", f"The initial model leaves once and without noise if your site creates it. {risk}"


def _describe_counts(allow: Permissions, spec: ConsentSpec) -> Iterator[Row]:
    """The counts that a recipe reports for labels or generated answers, and a script may."""
    command = RecipeCommand.parse(allow)
    if command is not None and command.generates:
        sums = "sums of their lengths, of their losses and of how well they match yours"
        sent = f"but it sends {sums}" if spec.allows_counts else f"and so do the {sums}"
        yield "", f"Each evaluation generates answers. They stay at the site, {sent}."
    if command is not None and not command.read_labels():
        return
    if not spec.allows_counts:
        if command is not None:
            yield "", "Counts by label stay at the site."
    elif command is None:
        yield "", "The script may also send counts by label, which tell more than a score."
    else:
        counts = "counts by label: how often the model found, missed or wrongly chose each"
        yield "", f"Each evaluation sends {counts}. They show how often each label is in your data."


def _describe_rounds(allow: Permissions, context: RequestContext) -> str:
    if allow.only_evaluates:
        return "none that train on your data; the consent covers repeated evaluations"
    if (noise := allow.shared_noise) is not None:
        draw = f"each uses a random {100 * noise.sample_rate:.4g}% of your people"
        return f"at most {noise.rounds}, and {draw}; a change needs your consent again"
    planned = "not stated" if context.rounds is None else f"{context.rounds} planned"
    return f"{planned}; the consent also covers further rounds"


def _describe_cluster_settings(give: SiteSettings) -> Iterator[Row]:
    if give.scratch is not None:
        yield "Scratch", f"the claim {give.scratch.claim_name}"
    if give.identity is not None:
        yield "Identity", f"the Secret {give.identity.secret_name}"
    if repository := give.trainer.image_repository:
        yield "Pulled from", f"{repository}, with the same digest"
    if scheduler := give.trainer.scheduler_name:
        yield "Scheduler", scheduler
    if resources := give.trainer.resources:
        for kind, amounts in resources.to_dict().items():
            yield "Resources", f"your own {kind}: {_quote_pairs(amounts)}"
    if account := give.trainer.service_account_name:
        yield "Account", f"the ServiceAccount {account}, whose cloud credentials the script can use"
    if labels := _quote_pairs(give.trainer.pod_labels or {}):
        risk = "A NetworkPolicy that selects them can open the network, which is not checked."
        yield "Pod labels", f"{labels}. {risk}"
    annotations = give.trainer.pod_annotations or {}
    if others := fast_network.drop_networks(annotations):
        yield "Annotations", _quote_pairs(others)
    if networks := _quote_pairs({k: v for k, v in annotations.items() if k not in others}):
        yield "Networks", f"{networks}. NetworkPolicies do not keep data from leaving over them."
    if claims := give.trainer.resource_claims:
        templates = ", ".join(claim.resource_claim_template_name for claim in claims)
        yield "Devices", f"from {templates}. NetworkPolicies do not cover network cards among them."
    if give.trainer.ipc_lock:
        yield "Capability", "IPC_LOCK"


def _quote_pairs(pairs: Mapping[str, str]) -> str:
    return quote_all(f"{key}={value}" for key, value in pairs.items())


def _describe_protection(allow: Permissions, context: RequestContext) -> str:
    if allow.only_evaluates:
        return "none"
    if allow.roster is None:
        return "unsigned, without secure aggregation: the coordinator sees each of them"
    roster = f"roster {allow.roster}"
    if context.key_holders is None:
        return f"signed, with secure aggregation only if the {roster} names key holders"
    if not context.key_holders:
        return f"signed, without secure aggregation: the coordinator sees each of them ({roster})"
    holders = f"the key holders {quote_all(context.key_holders)}"
    if context.is_roster_read:
        seen = f"the coordinator sees only sums, opened by {holders}"
        return f"signed, with secure aggregation: {seen} ({roster})"
    return (
        "signed, with secure aggregation, says the coordinator. It sees only sums if "
        f"`fedtrain keys accept` showed you {holders} for the {roster}"
    )


def _describe_trust(allow: Permissions, context: RequestContext) -> Iterator[Row]:
    if allow.roster is not None and context.key_holders and not allow.only_evaluates:
        trust = guarantee.judge_sealing(context.key_holders, context.exposure, context.minimum)
        yield "", f"{trust.explain()} {guarantee.UNCHECKED}"


def _describe_privacy(consent: Consent, allow: Permissions, give: SiteSettings) -> Iterator[Row]:
    if (budget := allow.budget) is None:
        yield "Privacy", "This training has no budget, so no epsilon bounds what it would reveal."
    else:
        context = consent.status.known_context
        most = f"epsilon {budget.epsilon:.15g} for each person, at delta {budget.delta:.15g}"
        if allow.only_evaluates:
            yield "Privacy", "This training would add no epsilon."
        elif allow.shared_noise is None:
            yield "Privacy", f"This training would add at most {most}."
        else:
            yield from shared_noise.describe_rows(allow, context)
        for sentence in guarantee.judge_request(allow, context).explain():
            yield "Caveat", sentence
        if not allow.only_evaluates:
            yield "", explain_overlap(shares_noise=allow.shared_noise is not None)
        gap = "Epsilon does not cover how long a task takes or whether it is killed."
        has_base = allow.base or give.base or give.base_folder or RecipeCommand.parse(allow)
        crafted = " A crafted base model can make both depend on one record."
        yield "", gap + crafted if has_base else gap
    if consent.status.ledgers:
        name = give.ledger or DEFAULT_LEDGER
        spent = consent.status.ledgers.get(name, "It does not exist until it has a limit.")
        yield "Ledger", f"{name}: {spent}"
