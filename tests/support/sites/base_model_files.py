"""The files of a tiny base model that a gateway serves."""

import random
from pathlib import Path

MIB = 2**20
FILES = {
    "1_Pooling/config.json": b"{}",
    "config.json": b'{"model_type": "tiny"}',
    "merges.txt": b"",
    "model.safetensors": random.Random(1).randbytes(MIB),
}


def read_files(folder: Path) -> dict[str, bytes]:
    paths = (path for path in folder.rglob("[!.]*") if path.is_file())
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}
