"""The lines of `fedtrain plan` about a participant's disks and memory, and the time of a round."""

import argparse
import contextlib
import math
import re
from collections.abc import Iterator, Mapping
from decimal import Decimal

from fedoperator.api.base import parse_duration
from fedoperator.api.field_types import parse_quantity
from fedoperator.api.trainer import count_gpus, processes_per_node
from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands.plan.line import format_seconds
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import join_first, pluralize
from fedoperator.forecast import round_time
from fedoperator.forecast.round_time import RoundTime
from fedoperator.forecast.round_work import Work, count_trained_tokens
from fedoperator.forecast.site_costs import SiteCosts
from fedtrain.common.sizes import format_bytes

_INDENT = " " * 12
_DEFAULT_GRACE_SECONDS = 30  # Kubernetes' own


def parse_size(text: str) -> int:
    """The bytes in an option like 50GB or 1.5TiB."""
    match = re.fullmatch(r"(?i)([0-9]{1,9}(?:\.[0-9]{1,9})?) ?([kMGT])(i?)B?", text)
    size = 0
    if match:
        power = "kmgt".index(match[2].lower()) + 1
        size = round(float(match[1]) * (1024 if match[3] else 1000) ** power)
    if size < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a size; use a value like 500MB or 50GB")
    return size


def parse_disk_speed(text: str) -> int:
    """The bytes per second in an option like 3GB/s. A small b would mean bits."""
    if "b" not in text:
        with contextlib.suppress(argparse.ArgumentTypeError):  # The error below names a speed.
            return parse_size(text.removesuffix("/s"))
    raise argparse.ArgumentTypeError(
        f"{text!r} is not a speed in bytes per second; use a value like 250MB/s or 3GB/s"
    )


def parse_token_speed(text: str) -> float:
    """The tokens per second in an option like 850.5 or 50k."""
    match = re.fullmatch(r"([0-9]{1,9}(?:\.[0-9]{1,9})?)(k?)", text)
    speed = float(match[1]) * (1000 if match[2] else 1) if match else 0
    if not speed:
        raise argparse.ArgumentTypeError(f"{text!r} is not a speed; use a value like 850 or 50k")
    return speed


def time_training(spec: TrainingSpec, work: Work) -> float | None:
    """The seconds of a round's steps, if the manifest and the options tell them."""
    recipe = spec.recipe
    if recipe is not None and recipe.duration is not None:
        return parse_duration(recipe.duration).total_seconds()
    if work.speed is None:
        return None
    if tokens := count_trained_tokens(spec, work):
        return tokens / work.speed
    if recipe is None or spec.shares_noise:
        raise UsageError("--tokens-per-second cannot time a script or shared noise; remove it")
    raise UsageError(
        "--tokens-per-second needs --records or spec.recipe.steps, to count a round's tokens"
    )


def format_site(spec: TrainingSpec, site: SiteCosts, disk: float) -> Iterator[str]:
    if site.scratch:
        saving = format_seconds(round_time.time_checkpoint(spec, site, disk))
        assumed = "" if spec.recipe else ", if the script saves checkpoints and uses AdamW"
        yield f"scratch     {format_bytes(site.scratch)} at peak for each participant{assumed}"
        size = format_bytes(site.checkpoint)
        yield f"{_INDENT}a checkpoint has {size}, and takes {saving} at {disk / 1e9:.3g} GB/s"
    if site.disks:
        total, each = format_bytes(site.disks * site.disk), format_bytes(site.disk)
        yield f"disks       {total} while a round runs: {each} for each participant without scratch"
    if site.token_cache is not None:
        place = "more on scratch" if site.scratch else "in each pod"
        yield f"tokens      about {format_bytes(site.token_cache)} {place}"
    elif spec.recipe is not None:
        yield "tokens      about twice the uncompressed text; pass its size as --data-size"
    if site.models is not None:
        base = f", and {format_bytes(site.base)} for the base model" if site.base else ""
        yield f"site        {format_bytes(site.models)} for global models and updates{base}"
    if site.host_memory and site.reader_memory and site.base:
        yield (
            f"host memory about {format_bytes(site.host_memory)} per pod with GPUs, and "
            f"{format_bytes(site.reader_memory)} for each core while it reads the text"
        )
        yield f"{_INDENT}and up to {format_bytes(site.base)} of page cache for the base model"


def format_round(time: RoundTime, *, lacks_line: bool) -> Iterator[str]:
    saving = time.checkpoints * time.checkpoint
    training = format_seconds(time.training)
    idle = format_seconds(sum(time.idle.values()) + saving - time.head_start)
    yield f"computing   {time.share:.1%} of the time: {training} of steps, {idle} idle"
    for name, seconds in time.idle.items():
        yield f"{_INDENT}  {name}: {format_seconds(seconds)}"
    if time.head_start:
        overlap = format_seconds(time.head_start)
        yield f"{_INDENT}  less the head start, between encode and load: {overlap}"
    if time.checkpoint:
        count = pluralize(time.checkpoints, "checkpoint")
        every = format_seconds(time.interval)
        yield f"{_INDENT}  {count}: {format_seconds(saving)} (one every {every}, and on preemption)"
    if time.needed is None:
        yield f"{_INDENT}no round of up to a day reaches {round_time.GOAL:.0%}"
    elif time.share < round_time.GOAL:
        yield f"{_INDENT}{round_time.GOAL:.0%} needs rounds of {time.needed / 60:.0f} min"
    if lacks_line:
        yield f"{_INDENT}not counted: the sites' transfers; pass --line"


def remind_of_resident_agents(spec: TrainingSpec) -> Iterator[str]:
    sites = list(dict.fromkeys(one.site for one in spec.participants if one.site))
    if sites and spec.recipe and spec.recipe.head_start:
        yield (
            f"not checked: whether the agent runs with --resident (site.resident in Helm) at "
            f"{join_first(sites, 3)}; without it, a site has no head start"
        )


def warn_of_missing_scratch(spec: TrainingSpec) -> Iterator[str]:
    """`fedtrain run` gives everybody a scratch folder, so a rehearsal does not show this cost."""
    names = [one.name for one in spec.participants if not one.has_scratch]
    if spec.recipe is None or spec.only_evaluates or not names:
        return
    when = "whenever its pods restart" if spec.pods == "Resident" else "in every round"
    if spec.pods != "Resident" and spec.evaluation and spec.recipe.data.hold_out:
        when += " and evaluation"
    yield (
        f"warning: there is no scratch claim for {join_first(names, 3)}. On a cluster, such a "
        f"participant tokenizes all its data {when}, which this plan does not count, and keeps the "
        "tokens on the node's disk. It also saves no checkpoints, so an interrupted round starts "
        "over; set participants[].scratch"
    )


def warn_of_short_grace(spec: TrainingSpec, site: SiteCosts, disk: float) -> Iterator[str]:
    seconds = round_time.time_checkpoint(spec, site, disk)
    names = []
    for one in spec.participants:
        grace = spec.trainer_for(one).termination_grace_period_seconds or _DEFAULT_GRACE_SECONDS
        if one.has_scratch and seconds > grace:
            names.append(one.name)
    if names:
        enough = 60 * math.ceil(2 * seconds / 60)  # leaves as much again for the current step
        yield (
            f"warning: a checkpoint takes {format_seconds(seconds)}, which is more than the grace "
            f"period at {join_first(names, 3)}, so a preempted pod loses its latest steps; set "
            f"trainer.terminationGracePeriodSeconds to {enough}"
        )


def warn_of_missing_requests(
    spec: TrainingSpec, defaults: Mapping[str, Decimal] | None
) -> Iterator[str]:
    """`defaults` are those of the namespace's LimitRanges, by names like requests.cpu."""
    names_by_lack: dict[str, list[str]] = {}
    for party in spec.parties:
        trainer = spec.trainer_for(party)
        if trainer.resources is None or not count_gpus(trainer):
            continue
        # Kubernetes takes a limit for a missing request, and else the LimitRange's default.
        requested = {**trainer.limits, **(trainer.resources.requests or {})}
        lacking = []
        for resource in ("cpu", "memory"):
            if resource in requested:
                amount = parse_quantity(requested[resource])
            elif defaults and party.site is None:
                amount = defaults.get(f"requests.{resource}", Decimal())
            else:
                amount = Decimal()
            if not amount:
                lacking.append(resource)
        if lacking:
            names_by_lack.setdefault(" and ".join(lacking), []).append(party.name)
    for lack, names in names_by_lack.items():
        yield (
            f"warning: the pods of {join_first(names, 3)} have GPUs but do not request {lack}, so "
            f"a busy node may starve or evict them; set {lack} in trainer.resources.requests"
        )


def warn_of_little_memory(spec: TrainingSpec, site: SiteCosts) -> Iterator[str]:
    """Only a warning, because the estimate has allowances in it."""
    for one in spec.participants:
        trainer = spec.trainer_for(one)
        limit = (trainer.resources.limits or {}).get("memory") if trainer.resources else None
        if limit is None or site.rank_memory is None or not count_gpus(trainer):
            continue
        needed = processes_per_node(trainer) * site.rank_memory
        if parse_quantity(limit) < needed:
            yield (
                f"warning: {one.name} has a memory limit of {limit}, but needs about "
                f"{format_bytes(needed)}; raise it in trainer.resources"
            )
            return
