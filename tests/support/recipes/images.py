"""Builds tiny vision language models, and a participant whose records have images."""

import json
import random

import PIL.Image
import torch
import transformers

from tests.support.recipes.sft import Site
from tests.support.recipes.templates import a_chat, a_chat_tokenizer, read_template

COLORS = {"r": (200, 30, 30), "b": (30, 30, 200)}
_TEXT = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "head_dim": 16}
_TEXT |= {"num_attention_heads": 2, "num_key_value_heads": 2, "initializer_range": 0.2}
_VISION = {"hidden_size": 16, "intermediate_size": 32, "patch_size": 8}


def _build_gemma():
    marks = {"boi_token": "<start_of_image>", "eoi_token": "<end_of_image>"}
    marks |= {"image_token": "<image_soft_token>"}
    tokenizer = a_chat_tokenizer(None, "<start_of_turn>", "<end_of_turn>", *marks.values())
    tokenizer = transformers.PreTrainedTokenizerFast(
        tokenizer_object=tokenizer.backend_tokenizer,
        extra_special_tokens=marks,
        bos_token="<s>",
        eos_token="<end_of_turn>",
        pad_token="</s>",
    )
    ids = {f"{name}_index": tokenizer.convert_tokens_to_ids(one) for name, one in marks.items()}
    vision = _VISION | {"num_hidden_layers": 1, "num_attention_heads": 2, "image_size": 16}
    config = transformers.Gemma3Config(
        text_config=_TEXT | {"vocab_size": len(tokenizer), "pad_token_id": tokenizer.pad_token_id},
        vision_config=vision,
        mm_tokens_per_image=4,
        tie_word_embeddings=False,  # or else a random model repeats the last token
        **ids,
    )
    model = transformers.Gemma3ForConditionalGeneration(config)
    # Transformers starts the projector at zero, which would hide every image.
    model.model.multi_modal_projector.mm_input_projection_weight.data.normal_()
    pixels = transformers.Gemma3ImageProcessorPil(size={"height": 16, "width": 16})
    template = read_template("gemma3")
    return model, transformers.Gemma3Processor(pixels, tokenizer, template, image_seq_length=4)


def _build_qwen():
    marks = {"image": "<|image_pad|>", "video": "<|video_pad|>"}
    marks |= {"vision_start": "<|vision_start|>", "vision_end": "<|vision_end|>"}
    tokenizer = a_chat_tokenizer(None, *marks.values())
    tokenizer.eos_token, tokenizer.pad_token = "<|im_end|>", "</s>"
    ids = {f"{name}_token_id": tokenizer.convert_tokens_to_ids(one) for name, one in marks.items()}
    rope = {"rope_type": "default", "rope_theta": 100.0, "mrope_section": [4, 2, 2]}
    vision = _VISION | {"depth": 2, "num_heads": 2, "out_hidden_size": 32, "initializer_range": 0.2}
    config = transformers.Qwen3VLConfig(
        text_config=_TEXT | {"vocab_size": len(tokenizer), "rope_parameters": rope},
        vision_config=vision | {"num_position_embeddings": 16, "deepstack_visual_indexes": [0]},
        **ids,
    )
    size = {"shortest_edge": 16**2, "longest_edge": 64**2}
    pixels = transformers.Qwen2VLImageProcessorPil(size=size, patch_size=8)
    videos = transformers.Qwen3VLVideoProcessor()
    processor = transformers.Qwen3VLProcessor(pixels, tokenizer, videos, read_template("qwen3_vl"))
    return transformers.Qwen3VLForConditionalGeneration(config), processor


FAMILIES = {"gemma3": _build_gemma, "qwen3_vl": _build_qwen}


def save_vision_model(folder, family):
    torch.manual_seed(0)
    model, processor = FAMILIES[family]()
    model.generation_config.eos_token_id = processor.tokenizer.eos_token_id
    model.save_pretrained(folder)
    processor.save_pretrained(folder)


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
        for file in self.base.iterdir():
            file.unlink()
        save_vision_model(self.base, family)
        self.written = write_colors(self.data, "train", 8)
        write_colors(self.data, "test", 4)
