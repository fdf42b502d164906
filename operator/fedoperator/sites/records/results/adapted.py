"""Copies the models that a site's participants have fine-tuned from their scratch to `results/`.

They go into `<result>.adapted/<participant>/`. That is beside the final model and not in its
folder, so that nobody passes them on with it: no privacy budget covers them.
"""

import shutil
from collections.abc import Callable
from pathlib import Path

from fedoperator.sites.records import nofollow
from fedoperator.sites.records.results.final_models import StoredResult
from fedtrain import contract
from fedtrain.cards import model_card, recipe_file
from fedtrain.common import file_status

SUFFIX = ".adapted"

_TENSORS_CARD = (
    "# Fine-tuned model\n\n{}\n\nThe script gave no files with its model, so load "
    f"`{contract.MODEL_FILE}` into that model with `load_state_dict`.\n"
)


def store(
    scratch: Path,
    source: Path,
    out: Path,
    result: StoredResult,
    export: Callable[[Path, Path], None],
) -> None:
    """Write the model in the folder `source` below `scratch` to `out`, with a card. The caller
    removes the parent of `out`, in which the work happens.

    `export` converts a global model. Raises OSError, and ValueError if the model is damaged.
    """
    # A script can write to its scratch, so the conversion must not read there.
    copy = out.with_name(contract.TEMPORARY_PREFIX + out.name)
    copy.mkdir(parents=True)
    paths = {source / contract.MODEL_FILE, *nofollow.list_folder(scratch, source)}
    if source / contract.MANIFEST_FILE in paths:
        paths.discard(source / contract.ADAPTER_FILE)  # the export writes this copy again
    for path in paths:
        with nofollow.open_file(scratch, path) as file, (copy / path.name).open("wb") as target:
            shutil.copyfileobj(file, target)
    if file_status.exists(copy / contract.MANIFEST_FILE):
        export(copy, out)
        (out / model_card.FILE).unlink(missing_ok=True)
        recipe_file.write_settings(copy, out, result.recipe.to_dict() if result.recipe else None)
        origin = result.origin.replace(privacy=contract.NO_PRIVACY)
        model_card.write_card(copy, out, origin.to_facts(), None)
    else:
        card = _TENSORS_CARD.format(model_card.FINE_TUNED_NOTE)
        (copy / model_card.FILE).write_text(card, encoding="utf-8")
        copy.rename(out)


def list_folders(result: Path) -> list[Path]:
    """The fine-tuned models beside the shared one in the folder `result`."""
    return sorted(result.with_name(result.name + SUFFIX).glob("[!.]*/"))
