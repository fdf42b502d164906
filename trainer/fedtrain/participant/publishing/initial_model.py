"""Writes the script's untrained model as the first global model."""

import os
from collections.abc import Mapping
from pathlib import Path

from fedtrain.contract import BASE_ENV, DIGESTS_ENV, MODEL_FILE, ParticipantTask, add_history
from fedtrain.distributed.collective import Ranks
from fedtrain.distributed.shared_file import SharedWriter
from fedtrain.errors import ContractError
from fedtrain.files import adapter_config, model_config, model_history
from fedtrain.files.digest import algorithm_of
from fedtrain.files.lora_pairs import CONFIG_FILE, unscale_config
from fedtrain.files.schema import Schema
from fedtrain.models.adapters import has_base_layers
from fedtrain.models.weights import Weights
from fedtrain.participant.publishing.errors import check_finite


def prepare_files(files: Mapping[str, str], *, averages_products: bool) -> dict[str, str]:
    """The texts to publish with the model. Raises ContractError if a text is not allowed."""
    files = dict(files)
    if CONFIG_FILE in files and averages_products:
        files[CONFIG_FILE] = unscale_config(files[CONFIG_FILE])
    try:
        model_config.check(files)
    except ValueError as error:
        raise ContractError("BadFiles", f"rounds(model, files=...): {error}") from error
    if CONFIG_FILE in files:
        files[CONFIG_FILE] = adapter_config.make_portable(files[CONFIG_FILE])
    return files


def check_exportable(schema: Schema, texts: Mapping[str, str]) -> None:
    """Raises ContractError (AdapterUnsupported) if the config would not describe the tensors."""
    if has_base_layers(schema) and texts.keys() & {"config.json", CONFIG_FILE}:
        raise ContractError(
            "AdapterUnsupported",
            "the model has PEFT's layers inside, so from_pretrained could not open its export; "
            "make the adapter with get_peft_model, and train the model that it returns",
        )


def describe_schema(
    schema: Schema, task: ParticipantTask, ranks: Ranks, lowest_reading: int | None
) -> str:
    """The schema's text. That of rank 0, which publishes it, has the base model's history."""
    base = os.environ.get(BASE_ENV)
    earlier = []
    if base and ranks.rank == 0:
        earlier = model_history.find_history(Path(base))
    return add_history(schema.to_json(), task.training, task.uid, earlier, lowest_reading)


def write_tensors(weights: Weights, folder: Path, ranks: Ranks) -> tuple[str, int]:
    """Write the model's file, and return its digest and size; collective."""
    layout = weights.schema.layout()
    algorithm = algorithm_of(os.environ.get(DIGESTS_ENV, ""))
    with SharedWriter(ranks, folder / MODEL_FILE, layout, {"format": "pt"}, algorithm) as file:
        for spec in weights.schema.tensors:
            for start, tile in weights.values(spec.name):
                file.write(spec.name, start, check_finite(spec, tile))
        digest = file.digest()
    return digest, file.size
