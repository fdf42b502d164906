"""Saves tiny vision language models, and builds a participant whose records have images."""

import io
import json
import random

import PIL.Image
import torch
import transformers

from tests.support.models.published import use_published_names
from tests.support.recipes.sft import Site
from tests.support.recipes.templates import a_chat
from tests.support.recipes.vision_families import BUILDERS

COLORS = {"r": (200, 30, 30), "b": (30, 30, 200)}
FAMILIES = ("gemma3", "qwen3_vl")
"""Those that most tests use: one with a fixed number of tokens for an image, and one without."""


def save_vision_model(folder, family):
    torch.manual_seed(0)
    model, processor = BUILDERS[family]()
    model.generation_config.eos_token_id = processor.tokenizer.eos_token_id
    model.save_pretrained(folder)
    use_published_names(folder)
    processor.save_pretrained(folder)


def load(path):
    return PIL.Image.open(io.BytesIO(path.read_bytes()))


def load_processor(folder):
    processor = transformers.AutoProcessor.from_pretrained(folder)
    pixels = transformers.AutoImageProcessor.from_pretrained(folder, backend="pil")
    processor.image_processor = pixels
    return processor


def as_parts(question):
    texts = [{"type": "text", "text": text} for text in question.split("<image>")]
    parts = [part for text in texts for part in ({"type": "image"}, text)][1:]
    return [{"role": "user", "content": [part for part in parts if part.get("text") != ""]}]


def draw(path, color, seed=0, size=None):
    """A noisy image of one of `COLORS`, whose size varies unless it is given."""
    dice = random.Random(f"{path.name} {seed}")
    size = size or (dice.choice([32, 48]), dice.choice([16, 32]))
    noise = PIL.Image.frombytes("RGB", size, dice.randbytes(3 * size[0] * size[1]))
    path.parent.mkdir(parents=True, exist_ok=True)
    PIL.Image.blend(PIL.Image.new("RGB", size, COLORS[color]), noise, 0.2).save(path)


def write_records(path, records):
    path.write_text("".join(json.dumps(record) + "\n" for record in records))


def write_colors(folder, name, count, *, shuffled=False):
    """Records that all ask the same, so that only the image tells the answer."""
    records = []
    for number in range(count):
        answer, image = "rb"[number % 2], f"scans/{name}-{number}.png"
        draw(folder / image, "rb"[number // 2 % 2] if shuffled else answer)
        records.append({"messages": a_chat("<image>Color?", answer), "images": [image]})
    write_records(folder / f"{name}.jsonl", records)
    return records


class ImageSite(Site):
    def __init__(self, folder, patch, family="gemma3"):
        super().__init__(folder, patch)
        # Each task makes up a large image, which a tiny model's processor would only shrink.
        patch.setattr("fedtrain.recipes.sft.images.processor._LARGE", 256)
        for file in self.base.iterdir():
            file.unlink()
        save_vision_model(self.base, family)
        self.written = write_colors(self.data, "train", 8)
        write_colors(self.data, "test", 4)
