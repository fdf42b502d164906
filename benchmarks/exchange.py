"""Writes the files that a training has on its exchange volume before an aggregation: a global
model, and each participant's update.
"""

from pathlib import Path

import numpy as np

from fedtrain.contract import (
    MANIFEST_FILE,
    MODEL_FILE,
    SCHEMA_FILE,
    UPDATE_FILE,
    AggregateTask,
    CodecSettings,
    ModelRef,
    Receipt,
    global_folder,
    update_folder,
)
from fedtrain.files.codecs import Codec, create_codec, update_schema
from fedtrain.files.manifest import Manifest
from fedtrain.files.publication import Publication
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.files.tensorfile import TensorWriter

UID = "be9c4000-0000-4000-8000-000000000000"


def made(
    root: Path,
    updates: int,
    nbytes: int,
    algorithm: str = "blake3",
    codec: CodecSettings | None = None,
) -> AggregateTask:
    """Write a global model and `updates` updates, in layers of 64 MB like those of transformers.

    algorithm: hash algorithm of the files' digests. codec: how the updates are encoded.
    """
    layer = 16_000_000
    counts = [layer] * (nbytes // 4 // layer) + [nbytes // 4 % layer]
    specs = [
        TensorSpec(name=f"layer.{number:03}.weight", dtype="F32", shape=(count,))
        for number, count in enumerate(counts)
    ]
    schema = Schema.from_specs(specs)
    with Publication(root / global_folder(0, 1), MANIFEST_FILE) as publication:
        digest, size = _write(publication.path / MODEL_FILE, schema, 0, algorithm)
        manifest = Manifest(training=UID, round=0, n=1, base=None, digest=digest, size=size)
        publication.commit(manifest.to_json(), {SCHEMA_FILE: schema.to_json()})
    names = [f"p{number:03}" for number in range(updates)]
    for number, name in enumerate(names):
        with Publication(root / update_folder(name, 1, 1)) as publication:
            said, size = _write(
                publication.path / UPDATE_FILE, schema, number + 1, algorithm, create_codec(codec)
            )
            receipt = Receipt(
                training=UID,
                round=1,
                participant=name,
                attempt=1,
                base=digest,
                digest=said,
                size=size,
                samples=100 + number,
                codec=codec,
            )
            publication.commit(receipt.to_json())
    return AggregateTask(
        training="bench",
        uid=UID,
        round=1,
        attempt=1,
        model=ModelRef(path=global_folder(0, 1), digest=digest),
        output=global_folder(1, 1),
        candidates=tuple((name, 1) for name in names),
        minimum=updates,
        codec=codec,
    )


def _write(
    path: Path, schema: Schema, seed: int, algorithm: str, codec: Codec | None = None
) -> tuple[str, int]:
    rng = np.random.default_rng(seed)
    noise = rng.normal(scale=0.01, size=1 << 20).astype(np.float32)
    with TensorWriter(path, update_schema(schema, codec).layout(), algorithm=algorithm) as writer:
        for spec in schema.tensors:
            for start in range(0, spec.shape[0], noise.size):
                piece = noise[: min(noise.size, spec.shape[0] - start)]
                piece = np.roll(piece, start // noise.size)
                if codec is None:
                    writer.write(spec.name, start, piece)
                    continue
                parts = zip(codec.parts(spec.shape), codec.encode(piece), strict=True)
                for number, (part, values) in enumerate(parts):
                    first, _ = codec.part_range(number, start, start + piece.size)
                    writer.write(spec.name + part.suffix, first, values)
        return writer.digest(), writer.size
