"""`fedtrain export DIR OUT`: export a global model for Transformers and PEFT."""

import argparse
import json
import os
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import yaml

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.cli import base_download, model_download, parsing, sdk
from fedoperator.cli.model_download import RoundChoice
from fedoperator.client import training_reader
from fedoperator.client.training_reader import ClusterSource, LocalSource, Source
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.report.text import closing_advice, result_text
from fedoperator.rounds.model import card_facts
from fedoperator.rounds.model.recipe_settings import RecipeSettings
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.results import final_models
from fedoperator.verdicts import fine_tuned
from fedoperator.verdicts.result import describe_unranked, find_scores
from fedtrain.cards import model_card, recipe_file
from fedtrain.common import file_status, installation
from fedtrain.contract import HEAD_CONFIG_FILE, MANIFEST_FILE, TrainingFacts

DESCRIPTION = """\
Export a global model in Hugging Face format, ready for from_pretrained(OUT). OUT receives a
model card (README.md) and either a single safetensors file with the config and tokenizer, or an
adapter with its adapter_config.json.

If there is no directory DIR, it is the name of a training on the cluster. The base model then
comes from the cluster too, so you need no internet."""


@dataclass(frozen=True, slots=True)
class Located:
    """A global model on this machine.

    Args:
        folder: The model's folder, global/<round>/<n>.
        origin: What the card says about the model, or None if that is unknown.
        base: A copy of the training's base model to take files from; the card still gives its name.
        training: The training, even if the model is adapted and so has no `origin`.
        records: The model's round, if it still exists.
    """

    folder: Path
    origin: Training | final_models.Origin | None = None
    base: Path | None = None
    settings: RecipeSettings | None = None
    training: Training | None = None
    records: Sequence[FederatedRound] = ()


Use = Callable[[Located, argparse.Namespace], int]
"""Does a command's work with a model, which may be temporary, and returns the exit code."""


def add_parser(commands: parsing.Commands) -> None:
    export = parsing.add_command(
        commands,
        "export",
        help="export a global model for Transformers and PEFT",
        description=DESCRIPTION,
    )
    export.add_argument(
        "folder",
        metavar="DIR",
        help="model directory (global/ROUND/N), the --out directory of a local run or of a site's "
        "agent, one of a site's results, or a training's name on the cluster",
    )
    export.add_argument("out", metavar="OUT", type=Path, help="output directory, created if needed")
    add_round_flag(export)
    add_options(export)
    parsing.add_image_flag(export)
    parsing.add_cluster_flags(export)
    export.set_defaults(act=run)


def add_round_flag(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--round",
        metavar="N",
        type=parsing.parse_round,
        help="use the model of this round, or `best` for the one that keep.metric or stop ranks "
        "first (default: the latest, or the best with `result: Best`)",
    )


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that `export` and `models push` share."""
    parser.set_defaults(loads_base=False)
    parser.add_argument(
        "--dtype",
        choices=("fp32", "bf16"),
        default="fp32",
        help="tensor dtype (default: %(default)s)",
    )
    parser.add_argument(
        "--base",
        metavar="NAME",
        help="the adapter's base model: NAME[@REVISION] on the Hugging Face Hub, or a directory "
        "(default: spec.model.base.hub, the name that the script loaded, or for --merge the folder "
        "that `fedtrain run` used); for a full model, the directory from which to copy "
        "tokenizer.model",
    )
    parser.add_argument(
        "--merge",
        action="store_true",
        help="merge the adapter into its base model, and save the full model in the layout of the "
        "original checkpoints, which other tools expect",
    )
    parser.add_argument(
        "--adapted",
        metavar="PARTICIPANT",
        help="export the model that this participant has fine-tuned for itself, from its scratch "
        "volume; no privacy budget covers it",
    )


def run(options: argparse.Namespace, use: Use | None = None) -> int:
    """Export the model that `options.folder` names, or pass it to `use` instead."""
    use = use or export
    given, choice = Path(options.folder), vars(options).get("round")
    if not os.path.isdir(given) and training_reader.is_training_name(options.folder):
        try:
            source = training_reader.resolve(options.folder, options)
            source.get_training()
        except UsageError as error:
            raise UsageError(f"{given} is not a directory, and {error}") from error
        return export_training(source, options, choice, use)
    if training_reader.is_run_dir(options.folder):
        source = training_reader.resolve(options.folder, options)
        return export_training(source, options, choice, use)
    if options.adapted is not None:
        raise UsageError(f"--adapted: {given} is not a run directory; {model_download.SITE_HINT}")
    if choice is not None:
        raise UsageError(f"--round: {given} is not a run directory; omit the flag")
    if (found := final_models.find_result(given)) is not None:
        return use(_locate_result(found, options), options)
    folder = model_folder(given)
    base = None if folder == given else _find_base(RunDir(given), folder, options)
    return use(Located(folder, base=base), options)


def export_training(
    found: Source, options: argparse.Namespace, choice: RoundChoice = None, use: Use | None = None
) -> int:
    """Export a round's model, by default the training's result, and return the exit code."""
    _check_packages(options)
    use = use or export
    training = found.get_training()
    records = []
    if options.adapted is None:
        selected = model_download.select_model(found, training, choice)
        model = model_download.locate_model(found, training, selected)
        records = training_reader.read_result_round(found, training, selected.round)
        scores = find_scores(training, selected.round, records)
        # Above the output of `predict`, the training's scores would pass for those of the file.
        shown = result_text.format_scores(training, scores) if use is export else ""
        notes = [_name_model(scores.round, shown)]
        notes += model_download.list_warnings(scores)
        if choice is None:
            notes += _list_caveats(training, selected.round)
        if choice is None and use is export:  # `predict` would repeat this for every file.
            notes += closing_advice.format_better_round(training)
        for note in notes:
            print(escape.line(note), file=sys.stderr)
    elif choice is None:
        model = model_download.locate_adapted(found, options.adapted, options.image)
        for note in (fine_tuned.MAY_FORGET, *fine_tuned.list_caveats(training.spec)):
            print(note, file=sys.stderr)
    else:
        raise UsageError("--round: only the last model is adapted; omit --round or --adapted")
    # The training's metrics and guarantee are not those of an adapted model.
    origin = training if options.adapted is None else None
    settings = RecipeSettings.from_training(training, options.adapted, adapted=origin is None)
    if isinstance(found, LocalSource):
        folder = Path(model.folder)
        base = _find_base(found.folder, folder, options)
        return use(Located(folder, origin, base, settings, training, records), options)
    assert isinstance(found, ClusterSource)
    with tempfile.TemporaryDirectory(prefix="fedtrain-") as temporary:
        folder = Path(temporary) / "model"
        if code := model_download.fetch_model(found, model, folder, options.image):
            return code
        base = _download_base(found, folder, options)
        return use(Located(folder, origin, base, settings, training, records), options)


def _name_model(number: int, scores: str = "") -> str:
    return ": ".join(filter(None, [f"using the model of round {number}", scores]))


def _list_caveats(training: Training, number: int) -> list[str]:
    """Why the result, which is of the round `number`, may not be the model that one wants."""
    caveats = []
    if training.without_output().status.phase != "Succeeded":
        which = f"the model of round {number}" if number else "its initial model"
        state = "has failed" if training.status.phase == "Failed" else "has not finished"
        caveats.append(f"warning: {training.name} {state}, so this is {which}")
    if unranked := describe_unranked(training):
        caveats.append(f"warning: {unranked}")
    return caveats


def _needs_base(model: Path, options: argparse.Namespace) -> bool:
    """Whether to look for a copy of the base model, as this machine may not reach the Hub."""
    return options.base is None and (options.merge or options.loads_base or not _is_adapter(model))


def _find_base(run_dir: RunDir, model: Path, options: argparse.Namespace) -> Path | None:
    if not _needs_base(model, options):
        return None
    if file_status.is_dir(run_dir.base()):  # A merge finds a model from the Hub by its name.
        return run_dir.base() if options.loads_base or not _is_adapter(model) else None
    return run_dir.find_claimed_base() if options.loads_base or _lacks_base(model) else None


def _lacks_base(model: Path) -> bool:
    """Whether the model is an adapter or a head, without the base model's weights."""
    return _is_adapter(model) or file_status.exists(model / HEAD_CONFIG_FILE)


def _download_base(found: ClusterSource, model: Path, options: argparse.Namespace) -> Path | None:
    if not _needs_base(model, options) or not base_download.is_available(found):
        return None
    out = model.with_name("base")
    needs_weights = _lacks_base(model)
    try:
        base_download.copy(found, out, options.image, with_weights=needs_weights)
    except UsageError as error:
        if needs_weights:
            raise UsageError(f"{error}; name a copy of the base model with --base") from error
        note = f"warning: the export may lack the base model's tokenizer.model: {error}"
        print(escape.line(note), file=sys.stderr)
        return None
    return out


def _check_packages(options: argparse.Namespace) -> None:
    missing = installation.describe_missing("--merge", *installation.RECIPE_MODULES)
    if options.merge and missing:
        raise UsageError(missing)


def _is_adapter(folder: Path) -> bool:
    return file_status.exists(folder / model_card.ADAPTER_CONFIG)


def _locate_result(folder: Path, options: argparse.Namespace) -> Located:
    """A site's result without the site's own figures, so that its export can be passed on."""
    result, model = final_models.read_result(folder), model_folder(folder)
    base = final_models.find_base(folder, result) if _needs_base(model, options) else None
    print(_name_model(result.round), file=sys.stderr)
    return Located(model, result.origin, base, result.recipe)


def export(model: Located, options: argparse.Namespace) -> int:
    """Export a model with its card. `options` has `out`, and those of `add_options`."""
    _check_packages(options)
    program = "fedtrain.hf" if options.merge else "fedtrain.export"
    given = model.base or options.base
    named = [] if given is None else [f"--base={given}"]
    code = sdk.run(program, str(model.folder), str(options.out), "--dtype", options.dtype, *named)
    if code == 0:
        try:
            settings = model.settings.to_dict() if model.settings else None
            recipe_file.write_settings(model.folder, options.out, settings)
            model_card.write_card(model.folder, options.out, _collect_facts(model), options.base)
        except OSError as error:
            raise UsageError(f"cannot write the model card: {error}") from error
    return code


def _collect_facts(model: Located) -> TrainingFacts | None:
    if model.origin is None and model.training is not None:
        return card_facts.collect_adapted(model.training)
    if not isinstance(model.origin, Training):
        return model.origin.to_facts() if model.origin else None
    manifest = json.loads((model.folder / MANIFEST_FILE).read_text(encoding="utf-8"))
    return card_facts.collect(model.origin, manifest["round"], model.records)


def model_folder(given: Path) -> Path:
    """Like `last_model`, but raises UsageError unless the result contains a global model."""
    folder = last_model(given)
    if not os.path.exists(folder / MANIFEST_FILE):
        how = "pass a model directory (global/ROUND/N), a downloaded model, or a run directory"
        if training_reader.is_training_name(str(given)) and os.path.isdir(given):
            how += ", or use `fedtrain models push` for a training of this name on a cluster"
        raise UsageError(f"no global model in {str(given)!r}: {MANIFEST_FILE} is missing; {how}")
    return folder


def last_model(given: Path) -> Path:
    """The result's directory if `given` is a run directory, the received model if it is a
    site's result or folder, and otherwise `given` itself."""
    if (result := final_models.find_result(given)) is not None:
        return result / final_models.RECEIVED
    # This needs no training.yaml, which a copy of a run may lack.
    status = given / "status.yaml"
    try:
        if not file_status.exists(status):
            return given
        stored = yaml.safe_load(status.read_text())
        model = stored["result"]["model"] if "result" in stored else stored["globalModel"]
        return Path(given, "exchange", model["path"]).parent
    except (OSError, ValueError, yaml.YAMLError, KeyError, TypeError) as error:
        raise UsageError(f"{given}: status.yaml has no global model yet") from error
