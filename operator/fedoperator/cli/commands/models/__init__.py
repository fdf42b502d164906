"""`fedtrain models list | download | verify | push`: the global models of a training."""

import argparse
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.cli import parsing, table
from fedoperator.cli.commands import export
from fedoperator.cli.commands.models import download_base
from fedoperator.client import training_reader
from fedoperator.client.training_reader import ClusterSource, LocalSource, Source
from fedoperator.common.errors import UsageError
from fedoperator.local import console as console
from fedoperator.rounds.totals import Totals

LIST = "List a training's global models with their rounds, digests and metrics."
DOWNLOAD = """\
Download a global model and its accompanying files to OUT, and verify its digest. On a cluster,
the files are copied through a temporary pod that mounts the exchange volume read-only, so you
need permission to create pods and exec into them."""
VERIFY = """\
Recompute a global model's digest and check it against its manifest. WHAT is a downloaded model,
a model directory (global/ROUND/N), or the --out directory of a local run, in which case the
latest model is checked.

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
    listing.set_defaults(act=_list)
    download = parsing.add_command(
        subcommands, "download", help="download a global model", description=DOWNLOAD
    )
    push = parsing.add_command(
        subcommands,
        "push",
        help="fetch and export a model for Transformers and PEFT",
        description=PUSH,
    )
    for parser in (download, push):
        parsing.add_training_name(parser)
        parser.add_argument(
            "out", metavar="OUT", type=Path, help="output directory; must be new or empty"
        )
        parser.add_argument(
            "--round",
            type=parsing.parse_count,
            metavar="N",
            help="round number (default: the latest)",
        )
        parser.add_argument(
            "--image", help="image for the temporary pod (default: one that the training uses)"
        )
        parsing.add_cluster_flags(parser)
    download.add_argument(
        "--base-out",
        metavar="DIR",
        type=Path,
        help="also download the base model (spec.model.base.hub) to this new directory, for "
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
    headers = ("round", "digest", "metrics", "bytes", "kept", "path")
    totals = {record.spec.round: Totals.from_round(record.status) for record in records}
    shown = (row | {"metrics": totals[row["round"]].format()} for row in rows)
    table.print_table(headers, [[row[header] for header in headers] for row in shown])
    return 0


def list_models(
    training: Training, records: list[FederatedRound], found: Source
) -> Iterator[dict[str, Any]]:
    """One row per published model. On a cluster the files are out of reach, so `bytes` is None and
    `kept` is inferred from spec.keep."""
    last = training.status.global_model
    best = {b.round for b in training.status.kept}
    for record in records:
        model = record.status.global_model
        if model is None:
            continue
        nbytes, kept = None, "yes"
        if isinstance(found, LocalSource):
            folder = (found.folder.exchange / model.path).parent
            sizes = [p.stat().st_size for p in folder.glob("*") if p.is_file()]
            nbytes, kept = sum(sizes), "yes" if sizes else "no"
        elif last is not None and model.round <= last.round - training.spec.keep.last:
            kept = "best" if model.round in best else "no"
        yield {
            "round": model.round,
            "digest": model.digest,
            "metrics": dict(record.status.metrics),
            "fromCounts": list(record.status.from_counts),
            "bytes": nbytes,
            "kept": kept,
            "path": model.path,
        }


def _download(options: argparse.Namespace) -> int:
    found = training_reader.resolve(options.name, options)
    if options.base_out is not None:
        download_base.check(found.get_training(), options.base_out)
    code = fetch_model(found, options, options.out)
    if code == 0 and options.base_out is not None:
        download_base.copy(found, options.base_out, options.image)
    return code


def _push(options: argparse.Namespace) -> int:
    found = training_reader.resolve(options.name, options)
    if isinstance(found, LocalSource):
        folder = _local_model_folder(found, _select_model(found, options.round))
        return export.export(folder, options, found.get_training())
    with tempfile.TemporaryDirectory(prefix="fedtrain-") as temporary:
        folder, training, base = Path(temporary) / "model", found.get_training(), None
        if code := fetch_model(found, options, folder):
            return code
        if options.merge and options.base is None and training.status.base is not None:
            # This machine may have no access to the hub or mirror that the cluster has used.
            base = Path(temporary) / "base"
            download_base.copy(found, base, options.image)
        return export.export(folder, options, training, base)


def _verify(options: argparse.Namespace) -> int:
    folder = export.model_folder(options.folder)
    return verify_model(folder, options.digest, options.roster)


def verify_model(folder: Path, digest: str | None, roster: Path | None = None) -> int:
    """Run `fedtrain.verify` on a model directory and return its exit code."""
    flags = [] if digest is None else [f"--digest={digest}"]
    flags += [] if roster is None else [f"--roster={roster}"]
    return export.sdk("fedtrain.verify", str(folder), *flags)


def fetch_model(found: Source, options: argparse.Namespace, out: Path) -> int:
    """Copy a global model to `out`, verify it and return the exit code. A failed copy is deleted,
    so that the command can be rerun."""
    code = 1
    try:
        if out.exists() and (not out.is_dir() or any(out.iterdir())):
            raise UsageError(f"{out} exists and is not empty; choose another directory")
        model = _select_model(found, options.round)
        try:
            _copy(found, model, out, options.image)
            code = verify_model(out, model.digest)
        finally:
            if code:
                for file in out.glob("*"):
                    file.unlink()
    except (OSError, ValueError) as error:
        why = getattr(error, "strerror", None) or error
        raise UsageError(f"{out}: {why}; choose another directory") from error
    return code


def _copy(found: Source, model: GlobalModel, out: Path, image: str | None) -> None:
    if isinstance(found, LocalSource):
        folder = _local_model_folder(found, model)
        out.mkdir(parents=True, exist_ok=True)
        for path in folder.iterdir():
            shutil.copyfile(path, out / path.name)  # copyfile does not copy the file's mode
    else:
        assert isinstance(found, ClusterSource)
        from fedoperator.cli.commands.models import download

        download.download(found, model, out, image)


def _select_model(found: Source, number: int | None) -> GlobalModel:
    """The global model of round `number`, by default the latest. Raises UsageError."""
    training = found.get_training()
    last = training.status.global_model
    if last is None:
        raise UsageError(f"{training.name} has no global model yet; wait for its first round")
    if number is None or number == last.round:
        return last
    models = [r.status.global_model for r in found.list_rounds(training)]
    chosen = next((m for m in models if m is not None and m.round == number), None)
    if chosen is None:
        available = ", ".join(str(m.round) for m in models if m is not None) or "none"
        raise UsageError(
            f"--round: {training.name} has no model for round {number}; available rounds: "
            f"{available}"
        )
    return chosen


def _local_model_folder(found: LocalSource, model: GlobalModel) -> Path:
    folder = (found.folder.exchange / model.path).parent
    if not folder.is_dir():
        raise UsageError(
            f"the model of round {model.round} is no longer in {found.given}; spec.keep.last "
            "sets how many models are kept"
        )
    return folder
