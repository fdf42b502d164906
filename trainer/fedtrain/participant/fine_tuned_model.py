"""Saves the model of `personalization.fineTune` on the participant's scratch volume.

The model is laid out like a global model, so that `fedtrain export` takes its folder. An adapter is
also saved under the names that PEFT looks for, so that a server can mount the folder as it is.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, replace
from pathlib import Path

from fedtrain.contract import (
    ADAPTER_FILE,
    FINE_TUNED_KEY,
    MANIFEST_FILE,
    MODEL_FILE,
    SCHEMA_FILE,
    add_history,
    read_global_history,
)
from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.files import adapter_config, adapter_file, model_config
from fedtrain.files.layout import Array, Tiles, plan
from fedtrain.files.lora_pairs import CONFIG_FILE
from fedtrain.files.manifest import Manifest
from fedtrain.files.tensorfile import TensorWriter, read_text
from fedtrain.models.adapters import unscaled
from fedtrain.models.weights import Weights
from fedtrain.participant.exchange_store import Store


class FineTunedModel:
    """All of a model's tensors in float32, with its texts, for rank 0 to write.

    The constructor is collective: it gathers a sharded model in the memory of rank 0, because the
    other nodes may have other volumes.
    """

    def __init__(
        self, store: Store, weights: Weights, files: Mapping[str, str] | None, ranks: SyncedRanks
    ) -> None:
        self._store, self._texts = store, dict(files or {})
        self._weights = unscaled(weights)  # as the script's own adapter config describes them
        self._gathered: dict[str, list[tuple[int, Array]]] = {}
        for spec in weights.schema.tensors if weights.sharded else ():
            parts = ranks.gather(list(self._weights.values(spec.name)))
            if ranks.rank == 0:
                tiles = (tile for part in parts for tile in part)
                self._gathered[spec.name] = sorted(tiles, key=lambda tile: tile[0])

    def write(self, folder: Path) -> None:
        """Raises OSError and ValueError."""
        schema = self._weights.schema
        with TensorWriter(folder / MODEL_FILE, schema.layout(), {"format": "pt"}) as file:
            for spec in schema.tensors:
                for start, tile in self._read_tiles(spec.name):
                    file.write(spec.name, start, tile)
            digest = file.digest()
        if (origin := self._store.read_manifest()) is not None:
            for name, text in self._describe(origin, digest, file.size).items():
                (folder / name).write_text(text, encoding="utf-8", newline="")
        if CONFIG_FILE in self._texts:
            self._write_adapter(folder / ADAPTER_FILE)

    def _read_tiles(self, name: str) -> Tiles:
        return self._gathered[name] if self._weights.sharded else self._weights.values(name)

    def _write_adapter(self, path: Path) -> None:
        schema = self._weights.schema
        stored = {info.name: info for info in schema.layout()}
        sources = sorted(adapter_file.map_names(schema).items())
        layout = plan((name, stored[one].dtype, stored[one].shape) for name, one in sources)
        with TensorWriter(path, layout, {"format": "pt"}, algorithm=None) as file:
            for name, source in sources:
                for start, tile in self._read_tiles(source):
                    file.write(name, start, tile)

    def _describe(self, origin: Manifest, digest: str, size: int) -> dict[str, str]:
        """The texts, schema and manifest, which keep the history of the global model `origin`."""
        texts, model = dict(self._texts), self._store.task.model
        assert model is not None, "it is the global model that is fine-tuned"
        model_config.check(texts)
        if CONFIG_FILE in texts:
            texts[CONFIG_FILE] = adapter_config.make_portable(texts[CONFIG_FILE])
        text = read_text(self._store.root / model.path / SCHEMA_FILE)
        # The federation becomes an earlier training, because its budget does not cover this model.
        earlier, task = read_global_history(asdict(origin), text), self._store.task
        schema = json.loads(add_history(text, task.training, task.uid, earlier))
        schema["tensors"] = json.loads(self._weights.schema.to_json())["tensors"]
        manifest = replace(
            origin,
            base=origin.digest,
            digest=digest,
            size=size,
            files=model_config.compute_digests(texts),
            measured={FINE_TUNED_KEY: 1},
            # No update went into this step, so nothing is signed.
            accepted=(),
            rejected=(),
            roster=None,
            previous=None,
        )
        return texts | {SCHEMA_FILE: json.dumps(schema), MANIFEST_FILE: manifest.to_json()}
