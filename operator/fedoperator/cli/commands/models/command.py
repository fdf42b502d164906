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
from fedoperator.cli import parsing as common
from fedoperator.cli import table
from fedoperator.cli.commands.export import command
from fedoperator.cli.commands.models import base_model
from fedoperator.client import source
from fedoperator.client.source import ClusterSource, LocalSource, Source
from fedoperator.common.errors import UsageError
from fedoperator.local import console

LIST = "List the global models of a training by round, with their digests and metrics."
DOWNLOAD = """\
Copy a global model with all files beside it into OUT, and verify its digest. On a cluster, the
files come through a temporary pod that mounts the exchange read-only. You need permission to
create pods and to exec into them."""
VERIFY = """\
Read a global model again and compare its digest with the one in its manifest. WHAT is a
downloaded folder, a folder global/ROUND/N, or the --out folder of a run, for its last model.

With --roster, the command follows the model back through all rounds. It checks that every update
was signed by its participant, and that each earlier model is the one for which the next round's
updates were signed. Nobody signs the last model, and signatures prove who took part, not that the
updates were aggregated correctly. WHAT then is a folder of the exchange, or the --out folder of a
run."""
PUSH = """\
Write a global model into OUT in the format of Transformers and PEFT, with its config and
tokenizer. OUT is ready for a model registry or from_pretrained(OUT)."""


def add_parser(commands: common.Commands) -> None:
    models = commands.add_parser("models", help="list and fetch global models", description=LIST)
    subcommands = models.add_subparsers(title="commands", metavar="COMMAND", required=True)
    listing = common.add_command(subcommands, "list", help="list the models", description=LIST)
    common.add_training_name(listing)
    common.add_cluster_flags(listing)
    common.add_output_flag(listing)
    listing.set_defaults(act=_list)
    download = common.add_command(
        subcommands, "download", help="copy a model to this machine", description=DOWNLOAD
    )
    push = common.add_command(
        subcommands, "push", help="write a model for Transformers and PEFT", description=PUSH
    )
    for parser in (download, push):
        common.add_training_name(parser)
        parser.add_argument(
            "out", metavar="OUT", type=Path, help="output folder; it must be new or empty"
        )
        parser.add_argument(
            "--round", type=_round, metavar="N", help="round of the model; default: the last one"
        )
        parser.add_argument(
            "--image", help="image of the temporary pod; default: one of the training"
        )
        common.add_cluster_flags(parser)
    download.add_argument(
        "--base-out",
        metavar="DIR",
        type=Path,
        help="also copy the base model of spec.model.base.hub into this new folder, for "
        "`export --base DIR`",
    )
    command.add_options(push)
    download.set_defaults(act=_download)
    push.set_defaults(act=_push)
    verify = common.add_command(
        subcommands,
        "verify",
        help="compare a model with its digest",
        description=VERIFY,
        exits={0: "the model is as it was published", 1: "the model differs"},
    )
    verify.add_argument("folder", metavar="WHAT", type=Path)
    verify.add_argument("--digest", help="expected digest; default: the one in the manifest")
    verify.add_argument(
        "--roster",
        metavar="FILE",
        type=Path,
        help="roster whose participants have signed the updates of all rounds",
    )
    verify.set_defaults(act=_verify)


def _list(options: argparse.Namespace) -> int:
    found = source.resolve(options.name, options)
    training = found.get_training()
    rows = list(list_models(training, found.list_rounds(training), found))
    if options.output == "json":
        common.print_json(rows)
        return 0
    if not rows:
        raise UsageError(f"{options.name} has no global model yet; wait for its first round")
    cells = [
        (
            row["round"],
            row["digest"],
            "  ".join(console.format_metrics(row["metrics"])),
            "" if row["bytes"] is None else row["bytes"],
            row["kept"],
            row["path"],
        )
        for row in rows
    ]
    table.print_table(("round", "digest", "metrics", "bytes", "kept", "path"), cells)
    return 0


def list_models(
    training: Training, records: list[FederatedRound], found: Source
) -> Iterator[dict[str, Any]]:
    """A row for each model that a round has published.

    kept: whether the model's files still exist; on a cluster, this follows from spec.keep.
    bytes: size of the model's files, or None on a cluster.
    """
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
            "bytes": nbytes,
            "kept": kept,
            "path": model.path,
        }


def _download(options: argparse.Namespace) -> int:
    found = source.resolve(options.name, options)
    if options.base_out is not None:
        base_model.check(found.get_training(), options.base_out)
    code = fetch_model(found, options, options.out)
    if code == 0 and options.base_out is not None:
        base_model.copy(found, options.base_out, options.image)
    return code


def _push(options: argparse.Namespace) -> int:
    found = source.resolve(options.name, options)
    if isinstance(found, LocalSource):
        folder = _local_model_folder(found, _select_model(found, options.round))
        return command.export(folder, options, found.get_training())
    with tempfile.TemporaryDirectory(prefix="fedtrain-") as temporary:
        folder, training, base = Path(temporary) / "model", found.get_training(), None
        if code := fetch_model(found, options, folder):
            return code
        if options.merge and options.base is None and training.status.base is not None:
            # This machine may have no access to the hub or mirror that the cluster has used.
            base = Path(temporary) / "base"
            base_model.copy(found, base, options.image)
        return command.export(folder, options, training, base)


def _verify(options: argparse.Namespace) -> int:
    folder = command.model_folder(options.folder)
    return verify_model(folder, options.digest, options.roster)


def verify_model(folder: Path, digest: str | None, roster: Path | None = None) -> int:
    """Compare the model in a folder with its digest. Returns the exit code of the SDK's program
    fedtrain.verify."""
    flags = [] if digest is None else [f"--digest={digest}"]
    flags += [] if roster is None else [f"--roster={roster}"]
    return command.sdk("fedtrain.verify", str(folder), *flags)


def fetch_model(found: Source, options: argparse.Namespace, out: Path) -> int:
    """Copy a global model into `out` and verify its digest. Returns the exit code of the SDK's
    program fedtrain.verify. If a step fails, the copied files are deleted, so the command can run
    again."""
    code = 1
    try:
        if out.exists() and (not out.is_dir() or any(out.iterdir())):
            raise UsageError(f"{out} exists and is not empty; name another folder")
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
        raise UsageError(f"{out}: {why}; name another folder") from error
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
    """The global model of round `number`, or the last global model if `number` is None. Raises
    Refused."""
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
            f"--round: {training.name} has no model of round {number}; it has {available}"
        )
    return chosen


def _local_model_folder(found: LocalSource, model: GlobalModel) -> Path:
    folder = (found.folder.exchange / model.path).parent
    if not folder.is_dir():
        raise UsageError(
            f"the model of round {model.round} is not in {found.given} any more; "
            "spec.keep.last says for how many rounds models are kept"
        )
    return folder


def _round(text: str) -> int:
    if not text.isdecimal() or len(text) > 9:
        raise argparse.ArgumentTypeError(f"{text[:40]!r} is not the number of a round")
    return int(text)
