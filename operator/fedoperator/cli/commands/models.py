"""`fedtrain models list | download | verify | push`: the global models of a training."""

import argparse
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.cli import base_download, hints, metric_columns, model_download, parsing, table
from fedoperator.cli.commands import export
from fedoperator.client import training_reader
from fedoperator.client.export_command import build_commands
from fedoperator.client.training_reader import LocalSource, Source
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import format_score
from fedoperator.report.text import result_text
from fedoperator.verdicts import findings, result
from fedtrain.common import file_status

_SHORT_DIGEST = len("blake3:") + 12

LIST = "List a training's global models with their rounds, digests and metrics."
DOWNLOAD = """\
Download a global model and its accompanying files to OUT, and verify its digest. On a cluster,
the files are copied through a temporary pod that mounts the exchange volume read-only, so you
need permission to create pods and exec into them."""
VERIFY = """\
Recompute a global model's digest and check it against its manifest. WHAT is a downloaded model,
a model directory (global/ROUND/N), or the --out directory of a local run, in which case the
training's result is checked.

With --roster, the model's lineage is also verified back to round 0: every update must be signed
by its participant, and each earlier model must be the one that the next round's updates were
signed for. WHAT must then be on the exchange volume or be a run directory. Note that the final
model is not signed, and that signatures prove who took part, not that the updates were
aggregated correctly."""
PUSH = """\
Fetch a global model and export it to OUT in Hugging Face format, with its config and tokenizer.
You can load OUT with from_pretrained() or upload it to a model registry."""


def add_parser(commands: parsing.Commands) -> None:
    models = commands.add_parser(
        "models", help="list, download and verify global models", description=LIST
    )
    subcommands = models.add_subparsers(title="commands", metavar="COMMAND", required=True)
    listing = parsing.add_command(
        subcommands, "list", help="list a training's global models", description=LIST
    )
    parsing.add_training_name(listing)
    parsing.add_cluster_flags(listing)
    parsing.add_output_flag(listing)
    listing.add_argument(
        "--all", action="store_true", help="show all metrics, whole digests and paths"
    )
    listing.set_defaults(act=_list)
    download = parsing.add_command(
        subcommands, "download", help="download a global model", description=DOWNLOAD
    )
    push = parsing.add_command(
        subcommands,
        "push",
        help=None,
        description=PUSH,
    )
    for parser in (download, push):
        parsing.add_training_name(parser)
        parser.add_argument(
            "out", metavar="OUT", type=Path, help="output directory; must be new or empty"
        )
        export.add_round_flag(parser)
        parsing.add_image_flag(parser)
        parsing.add_cluster_flags(parser)
    download.add_argument(
        "--base-out",
        metavar="DIR",
        type=Path,
        help="also download the base model (spec.model.base) to this new directory, for "
        "`export --base DIR`",
    )
    export.add_options(push)
    download.set_defaults(act=_download)
    push.set_defaults(act=_push)
    verify = parsing.add_command(
        subcommands,
        "verify",
        help="verify a model's digest",
        description=VERIFY,
        exits={0: "the model is intact", 1: "verification failed"},
    )
    verify.add_argument("folder", metavar="WHAT", type=Path, help="model or run directory")
    verify.add_argument("--digest", help="expected digest (default: from the manifest)")
    verify.add_argument(
        "--roster",
        metavar="FILE",
        type=Path,
        help="verify every round's signatures against this roster",
    )
    verify.set_defaults(act=_verify)


def _list(options: argparse.Namespace) -> int:
    found = training_reader.resolve(options.name, options)
    training = found.get_training()
    records = found.list_rounds(training)
    rows = list(list_models(training, records, found))
    if options.output == "json":
        parsing.print_json(rows)
        return 0
    if not rows:
        raise UsageError(f"{options.name} has no global model yet; wait for its first round")
    names = metric_columns.choose(training, records, show_all=options.all)
    details = ["bytes", "kept", "path"] if options.all else ["bytes", "kept"]
    cells = []
    for row in rows:
        digest = row["digest"] if options.all else row["digest"][:_SHORT_DIGEST]
        scores = [format_score(row["metrics"].get(name)) for name in names]
        cells.append([row["round"], digest, *scores, *(row[key] for key in details)])
    table.print_table(["round", "digest", *names, *details], cells, fit=not options.all)
    metric_columns.print_notes(names, records)
    if (delivered := result.find_result(training, records)) is not None:
        commands = build_commands(training, options.name, hints.format_cluster_flags(options))
        text = result_text.describe_with_warning(training, records, commands)
        print("\nResult:", escape.line(text))
        for line in findings.format_lines(delivered):
            print(escape.line(line))
    return 0


def list_models(
    training: Training, records: list[FederatedRound], found: Source
) -> Iterator[dict[str, Any]]:
    """One row per published model. On a cluster the files are out of reach, so `bytes` is None and
    `kept` is inferred from spec.keep."""
    last = training.status.global_model
    best = {b.round for b in result.list_protected(training)}
    delivered = result.find_result(training)
    by_round = {record.spec.round: record for record in records}
    for model in _collect_models(training, records):
        scored = result.read_metrics(training.status, model.round, by_round.get(model.round))
        nbytes, kept = None, "yes"
        if isinstance(found, LocalSource):
            folder = (found.folder.exchange / model.path).parent
            sizes = [p.stat().st_size for p in folder.glob("*") if file_status.is_file(p)]
            nbytes, kept = sum(sizes), "yes" if sizes else "no"
        elif last is not None and model.round <= last.round - training.spec.keep.last:
            kept = "best" if model.round in best else "no"
        yield {
            "round": model.round,
            "digest": model.digest,
            "metrics": dict(scored.metrics),
            "fromCounts": list(scored.from_counts),
            "bytes": nbytes,
            "kept": kept,
            "path": model.path,
            "result": delivered is not None and delivered.round == model.round,
        }


def _collect_models(training: Training, records: list[FederatedRound]) -> list[GlobalModel]:
    """The models by round, including the best ones whose rounds spec.history has deleted."""
    models = [best.model for best in result.list_protected(training)]
    models += [record.status.global_model for record in records]
    found = {model.round: model for model in models if model is not None}
    return [found[number] for number in sorted(found)]


def _download(options: argparse.Namespace) -> int:
    found = training_reader.resolve(options.name, options)
    if options.base_out is not None:
        base_download.check(found, options.base_out)
    training = found.get_training()
    selected = model_download.select_model(found, training, options.round)
    model = model_download.locate_model(found, training, selected)
    records = training_reader.read_result_round(found, training, selected.round)
    for line in model_download.list_warnings(result.find_scores(training, selected.round, records)):
        print(escape.line(line), file=sys.stderr)
    code = model_download.fetch_model(found, model, options.out, options.image)
    if code == 0 and options.base_out is not None:
        base_download.copy(found, options.base_out, options.image)
    return code


def _push(options: argparse.Namespace) -> int:
    found = training_reader.resolve(options.name, options)
    return export.export_training(found, options, options.round)


def _verify(options: argparse.Namespace) -> int:
    folder = export.model_folder(options.folder)
    return model_download.verify_model(folder, options.digest, options.roster)
