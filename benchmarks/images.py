"""Whether the memory of a training stays the same with ten times as many images.

    python -m benchmarks.images [--images 720]

A tiny SmolVLM is trained for one epoch on JPEG images of 1,000 x 1,000 pixels, as files and
embedded in Parquet. Each image has 3 MB when it is decoded.
"""

import argparse
import io
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import PIL.Image
import pyarrow as pa
import pyarrow.parquet as pq
import transformers

from fedtrain.contract import BASE_ENV, DATA_ENV

SIDE = 1000
MODEL = "HuggingFaceTB/SmolVLM-256M-Instruct"
_TRAIN = """
import runpy
from pathlib import Path
runpy.run_module("fedtrain.recipes.sft", run_name="__main__")
print(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])
"""


def save_tiny_model(folder: Path) -> None:
    """The real processor, and a model whose own memory does not hide that of the images."""
    auto: Any = transformers
    config = auto.AutoConfig.from_pretrained(MODEL, scale_factor=1)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1}
    config.text_config.update(sizes | {"num_attention_heads": 1, "num_key_value_heads": 1})
    config.vision_config.update(sizes | {"num_attention_heads": 1, "patch_size": 64})
    auto.AutoModelForImageTextToText.from_config(config).save_pretrained(folder)
    auto.AutoProcessor.from_pretrained(MODEL).save_pretrained(folder)


def draw_image(number: int) -> bytes:
    noise = np.random.default_rng(number).integers(0, 256, (SIDE // 8, SIDE // 8, 3), np.uint8)
    PIL.Image.fromarray(noise).resize((SIDE, SIDE)).save(file := io.BytesIO(), "JPEG")
    return file.getvalue()


def write_data(folder: Path, images: list[bytes]) -> None:
    folder.mkdir()
    text = {"prompt": "Color?", "completion": "Gray."}
    with (folder / "files.jsonl").open("w") as lines:
        for number, image in enumerate(images):
            (folder / f"{number}.jpg").write_bytes(image)
            lines.write(json.dumps(text | {"image": f"{number}.jpg"}) + "\n")
    rows = [text | {"image": {"bytes": image, "path": None}} for image in images]
    # `datasets` writes groups of 100 rows if they have images.
    pq.write_table(pa.Table.from_pylist(rows), folder / "embedded.parquet", row_group_size=100)


def measure_peak(base: Path, data: Path, name: str) -> int:
    """The training's peak of resident memory, in MiB."""
    printed = subprocess.check_output(
        [sys.executable, "-c", _TRAIN, "--images", "--image-size=512", "--lora", f"--files={name}"],
        env=os.environ | {BASE_ENV: str(base), DATA_ENV: str(data)},
        cwd=data,
        text=True,
        timeout=1800,
    )
    return int(printed.split()[-1]) // 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--images", type=int, default=720)
    count = parser.parse_args().images
    with tempfile.TemporaryDirectory() as temporary:
        base, few, many = (Path(temporary, name) for name in ("base", "few", "many"))
        save_tiny_model(base)
        images = list(map(draw_image, range(count)))
        write_data(few, images[: count // 10])
        write_data(many, images)
        print(f"{count} images have {count * 3 * SIDE**2 / 2**30:.2f} GiB of pixels")
        for name in ("files.jsonl", "embedded.parquet"):
            small, large = (measure_peak(base, data, name) for data in (few, many))
            print(f"{name}: {small} MiB with a tenth, {large} MiB with all, {large / small:.2f}x")


if __name__ == "__main__":
    main()
