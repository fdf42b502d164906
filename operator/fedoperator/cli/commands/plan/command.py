"""`fedtrain plan FILE`: estimate what a training will need before it starts."""

import argparse
import dataclasses
import time
from collections.abc import Iterator, Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any

from blake3 import blake3

from fedoperator.api.field_types import parse_quantity
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.cli import parsing as common
from fedoperator.cli.commands import run as run_command
from fedoperator.cli.commands.plan import capacity, model_size
from fedoperator.cli.commands.plan.capacity import format_amount
from fedoperator.client import manifest
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import format_bytes, format_duration
from fedoperator.forecast import estimate
from fedoperator.forecast.estimate import Forecast
from fedoperator.rounds import workloads
from fedtrain.contract import Role
from fedtrain.privacy import accounting

DESCRIPTION = """\
Estimate what the training in FILE will need before it starts: pods, accelerators, bytes moved in
a round, space on the exchange, and the aggregator's memory and time. With --cluster, also print
what the cluster lacks. Pods and sizes are exact if no pod fails; an early stop reduces them."""

EXIT_INSUFFICIENT = 3


def add_parser(commands: common.Commands) -> None:
    plan = common.add_command(
        commands,
        "plan",
        help="estimate what a training will need",
        description=DESCRIPTION,
        exits={0: "nothing is missing", EXIT_INSUFFICIENT: "something is missing or too small"},
    )
    plan.add_argument(
        "file",
        metavar="FILE",
        help="YAML file with one FederatedTraining, or - for standard input",
    )
    plan.add_argument(
        "--parameters",
        metavar="N",
        type=model_size.parse_parameter_count,
        help=(
            "number of parameters of the model, or of the adapter if only that travels: 25000, "
            "100M, 7B"
        ),
    )
    plan.add_argument(
        "--model",
        metavar="PATH",
        type=Path,
        help="a safetensors file, its index or folder, or the --out folder of an earlier run",
    )
    plan.add_argument(
        "--claim",
        metavar="NAME=FOLDER",
        type=run_command.parse_claim,
        action="append",
        default=[],
        help="folder on this machine with the files of the claim in spec.model",
    )
    plan.add_argument(
        "--patients",
        metavar="N",
        type=int,
        help="patients of the smallest participant, for the noise of spec.privacy.budget",
    )
    plan.add_argument(
        "--batch", metavar="N", type=int, default=64, help="batch= of rnd.private; default: 64"
    )
    plan.add_argument(
        "--epochs", metavar="N", type=float, default=1, help="epochs= of rnd.private; default: 1"
    )
    plan.add_argument("--cluster", action="store_true", help="also check the cluster")
    common.add_cluster_flags(plan)
    common.add_output_flag(plan)
    plan.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    document = manifest.load_valid(options.file).training
    spec = TrainingSpec.model_validate(document["spec"])
    name = document["metadata"].get("name") or "training"
    model = model_size.resolve(spec, options.model, options.parameters, dict(options.claim))
    private = _plan_noise(spec, options)
    needs = estimate.build_forecast(spec, name, model)
    namespace = options.namespace or document["metadata"].get("namespace")
    training = Training(
        name=name, namespace=namespace or "default", uid="00000000", generation=1, spec=spec
    )
    missing = list(capacity.check_exchange_size(training, needs))
    remarks: list[str] = []
    if options.cluster or options.context or options.kubeconfig:
        from fedoperator.client.kube import KubeClient

        seen = capacity.read_cluster(KubeClient(namespace, options.kubeconfig, options.context))
        missing += capacity.find_shortfalls(training, needs, seen)
        remarks += seen.remarks
    if options.output == "json":
        budget = {} if private is None else {"privacy": dataclasses.asdict(private)}
        common.print_json({**_to_json(needs), **budget, "missing": missing, "remarks": remarks})
    else:
        output = [
            *format_plan(training, needs, measure_hash_rate()),
            *_format_privacy(spec, private),
            *remarks,
        ]
        print("\n".join(output))
        for message in missing:
            print(f"missing     {message}")
    return EXIT_INSUFFICIENT if missing else 0


def format_plan(training: Training, needs: Forecast, rate: float) -> Iterator[str]:
    """The lines that `fedtrain plan` prints. rate: bytes that one core hashes in a second."""
    spec = training.spec
    participants = f"{len(spec.participants)} participant{'s' * (len(spec.participants) > 1)}"
    yield f"{training.name}: {spec.rounds} round{'s' * (spec.rounds > 1)}, {participants}"
    about = "" if needs.exact else "about "
    yield f"pods        {about}{needs.total}: {_format_by_role(needs.pods)}"
    yield f"            at most {_format_by_role(needs.per_round)} in a round, {needs.at_most} at a time"
    held = (
        f"{_format_resources(needs.held)} at a time"
        if needs.held
        else "no GPUs and no other limits"
    )
    yield f"held        {held}"
    yield f"            {_format_resources(needs.per_round_resources)} asked for in a round"
    if spec.stop is not None:
        yield "            spec.stop may end the training earlier"
    yield from _format_sizes(training, needs, rate)


def _plan_noise(spec: TrainingSpec, options: argparse.Namespace) -> accounting.NoisePlan | None:
    """How much noise protects the patients of a participant, and in how many training steps.
    --patients gives the participant's number of patients. Raises Refused."""
    if options.patients is None:
        return None
    budget = workloads.budget_settings(spec)
    if budget is None:
        raise UsageError("--patients needs a privacy budget; add spec.privacy.budget to the file")
    try:
        return accounting.plan(budget, options.patients, options.batch, options.epochs)
    except ValueError as error:
        raise UsageError(str(error)) from error


def _format_privacy(spec: TrainingSpec, private: accounting.NoisePlan | None) -> Iterator[str]:
    if spec.budget is None:
        return
    noise = "--patients gives the noise"
    if private is not None:
        noise = f"noise {private.noise:.3g} in each of {private.steps} steps a round"
    yield (
        f"privacy     each patient: epsilon {spec.budget.epsilon:g} at delta "
        f"{spec.budget.delta:g} after {spec.rounds} rounds; {noise}"
    )


def _format_sizes(training: Training, needs: Forecast, rate: float) -> Iterator[str]:
    if needs.moved is None or needs.model_bytes is None or needs.update_bytes is None:
        yield f"bytes       unknown: {model_size.UNKNOWN}"
        return
    assert needs.moved_in_all is not None
    assert needs.peak is not None
    assert needs.end is not None
    spec = training.spec
    codec = f" as {spec.compression.codec}" if spec.compression else ""
    model, update = format_bytes(needs.model_bytes), format_bytes(needs.update_bytes)
    yield f"model       {model} global, {update} an update{codec}"
    for what, moved in (("read", needs.moved.read), ("written", needs.moved.written)):
        parts = ", ".join(f"{role} {format_bytes(n)}" for role, n in moved.items())
        first = "moved" if what == "read" else ""
        yield f"{first:<12}{what} in a round: {parts}"
    each, all_rounds = (
        format_bytes(needs.moved.total),
        format_bytes(needs.moved_in_all),
    )
    yield f"            {each} in a round, {all_rounds} in all"
    size = f" of exchange.size {spec.exchange.size}" if spec.exchange.size else ""
    peak, end = format_bytes(needs.peak), format_bytes(needs.end)
    yield f"exchange    at most {peak}{size}, {end} at the end"
    assert needs.memory is not None
    cores = aggregator_cores(spec)
    seconds = aggregation_bytes(needs) / rate / cores
    yield (
        f"aggregator  {format_bytes(needs.memory)} of memory, {_format_estimate(seconds)} a round "
        f"(hashing {rate / 1e9:.1f} GB/s a core as here, {cores:g} core{'s' * (cores > 1)})"
    )


def _format_estimate(seconds: float) -> str:
    """A duration as text: `less than 0.1 s`, `about 4.2 s`, `about 5 min 10 s`."""
    if seconds < 0.1:
        return "less than 0.1 s"
    return f"about {format_duration(seconds)}".replace("\N{NO-BREAK SPACE}", " ")


def aggregation_bytes(needs: Forecast) -> int:
    """Number of bytes that one aggregation hashes: all bytes that the aggregator reads and
    writes."""
    assert needs.moved is not None
    return needs.moved.read[Role.AGGREGATE] + needs.moved.written[Role.AGGREGATE]


def aggregator_cores(spec: TrainingSpec) -> float:
    """Number of cores of all aggregator pods together; a pod without a cpu limit counts as one
    core."""
    given = spec.aggregation.resources
    limit = (given.limits or {}).get("cpu") if given else None
    each = float(parse_quantity(limit)) if limit is not None else 1.0
    return max(each, 0.1) * spec.aggregation.shards


def measure_hash_rate() -> float:
    """Number of bytes that one core of this machine hashes in a second with blake3. The measurement
    of this speed takes some hundredths of a second. Hashing takes most of an aggregation's time if
    the exchange volume delivers files faster than one core hashes."""
    block, started = bytes(16 * 2**20), time.perf_counter()
    blake3(block).digest()
    return len(block) / (time.perf_counter() - started)


def _format_by_role(counts: Mapping[Role, int]) -> str:
    return ", ".join(f"{n} {role}" for role, n in counts.items())


def _format_resources(amounts: Mapping[str, Decimal]) -> str:
    return (
        ", ".join(f"{name} {format_amount(name, n)}" for name, n in sorted(amounts.items()))
        or "nothing"
    )


def _to_json(needs: Forecast) -> dict[str, Any]:
    """The estimates of `fedtrain plan` as JSON values, with bytes and resources as numbers."""
    fields = {f.name for f in dataclasses.fields(needs)} - {"largest", "most", "moved"}
    values = {name: _to_json_value(getattr(needs, name)) for name in sorted(fields)}
    moved = needs.moved
    values["moved"] = moved and {
        "read": _to_json_value(moved.read),
        "written": _to_json_value(moved.written),
    }
    return {"total": needs.total, **values}


def _to_json_value(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {str(key): _to_json_value(one) for key, one in value.items()}
    return float(value) if isinstance(value, Decimal) else value
