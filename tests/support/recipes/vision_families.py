"""Builds a tiny vision language model of each family, with random weights and its processor.

The chat templates are TRL's copies of the published ones, where it has one.
"""

import transformers

from tests.support.recipes.templates import a_chat_tokenizer, read_template

_TEXT = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "head_dim": 16}
_TEXT |= {"num_attention_heads": 2, "num_key_value_heads": 2, "initializer_range": 0.2}
_VISION = {"hidden_size": 16, "intermediate_size": 32, "patch_size": 8}
_VIT = _VISION | {"num_hidden_layers": 2, "num_attention_heads": 2, "image_size": 32}
_VIT |= {"initializer_range": 0.2}
_TILE = {"height": 32, "width": 32}
_GRIDS = [[32, 64], [64, 32], [64, 64]]
_LLAVA_TEMPLATE = (
    "{% for m in messages %}{{ m.role.upper() + ': ' }}"
    "{% for p in m.content if p.type == 'image' %}{{ '<image>\n' }}{% endfor %}"
    "{% for p in m.content if p.type == 'text' %}{{ p.text + ' ' }}{% endfor %}{% endfor %}"
    "{% if add_generation_prompt %}ASSISTANT:{% endif %}"
)
"""As in LLaVA 1.5, it writes neither the BOS token nor a stop token."""


def _write_chatml(image):
    return (
        "{% for m in messages %}<|im_start|>{{ m.role }}\n"
        "{% if m.content is string %}{{ m.content }}{% else %}{% for p in m.content %}"
        "{% if p.type == 'image' %}" + image + "{% else %}{{ p.text }}{% endif %}"
        "{% endfor %}{% endif %}<|im_end|>\n{% endfor %}"
        "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
    )


def _a_tokenizer(*special, eos="<|im_end|>", adds_bos=False, **marks):
    plain = a_chat_tokenizer(None, "<pad>", *special, *marks.values(), adds_bos=adds_bos)
    return transformers.PreTrainedTokenizerFast(
        tokenizer_object=plain.backend_tokenizer,
        extra_special_tokens=marks,
        bos_token="<s>",
        eos_token=eos,
        pad_token="<pad>",
    )


def _a_text_config(tokenizer, **more):
    names = ("pad_token_id", "eos_token_id", "bos_token_id")
    ids = {name: getattr(tokenizer, name) for name in names}
    return _TEXT | {"vocab_size": len(tokenizer)} | ids | more


def _a_model(config):
    return transformers.AutoModelForImageTextToText.from_config(config)


def _build_gemma3():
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


def _build_gemma4():
    marks = {"image_token": "<|image|>", "boi_token": "<|image>", "eoi_token": "<image|>"}
    audio = {"audio_token": "<|audio|>", "boa_token": "<|audio>", "eoa_token": "<audio|>"}
    special = ("<|turn>", "<turn|>", "<|video|>", "<|channel>", "<channel|>")
    tokenizer = _a_tokenizer(*special, eos="<turn|>", adds_bos=True, **marks, **audio)
    ids = {f"{name}_id": tokenizer.convert_tokens_to_ids(one) for name, one in marks.items()}
    text = _a_text_config(
        tokenizer,
        layer_types=["sliding_attention", "full_attention"],
        global_head_dim=32,
        vocab_size_per_layer_input=len(tokenizer),
        hidden_size_per_layer_input=8,
        use_bidirectional_attention="vision",
    )
    vision = _VISION | {"num_hidden_layers": 1, "num_attention_heads": 2, "num_key_value_heads": 2}
    vision |= {"head_dim": 8, "position_embedding_size": 256}
    config = transformers.Gemma4Config(
        text_config=text, vision_config=vision, audio_config=None, tie_word_embeddings=False, **ids
    )
    return _a_model(config), transformers.Gemma4Processor(
        transformers.Gemma4AudioFeatureExtractor(),
        transformers.Gemma4ImageProcessorPil(patch_size=8, max_soft_tokens=70),
        tokenizer,
        transformers.Gemma4VideoProcessor(),
        read_template("gemma4"),
    )


def _build_qwen(config_class, processor_class, template, vision, **text):
    marks = {"image": "<|image_pad|>", "video": "<|video_pad|>"}
    marks |= {"vision_start": "<|vision_start|>", "vision_end": "<|vision_end|>"}
    tokenizer = a_chat_tokenizer(None, *marks.values())
    tokenizer.eos_token, tokenizer.pad_token = "<|im_end|>", "</s>"
    ids = {f"{name}_token_id": tokenizer.convert_tokens_to_ids(one) for name, one in marks.items()}
    rope = {"rope_type": "default", "rope_theta": 100.0, "mrope_section": [4, 2, 2]}
    text |= {"rope_parameters": rope | {"partial_rotary_factor": 1.0}}
    text |= {"vocab_size": len(tokenizer), "bos_token_id": None, "eos_token_id": None}
    shared = _VISION | {"depth": 2, "num_heads": 2, "out_hidden_size": 32, "initializer_range": 0.2}
    config = config_class(text_config=_TEXT | text, vision_config=shared | vision, **ids)
    size = {"shortest_edge": 16**2, "longest_edge": 64**2}
    pixels = transformers.Qwen2VLImageProcessorPil(size=size, patch_size=8)
    videos = transformers.Qwen3VLVideoProcessor()
    return _a_model(config), processor_class(pixels, tokenizer, videos, read_template(template))


def _build_qwen2_vl():
    vision = {"embed_dim": 16, "hidden_size": 32}
    return _build_qwen(
        transformers.Qwen2VLConfig, transformers.Qwen2VLProcessor, "qwen2_5_vl", vision
    )


def _build_qwen2_5_vl():
    vision = {"window_size": 32, "fullatt_block_indexes": [1]}
    return _build_qwen(
        transformers.Qwen2_5_VLConfig, transformers.Qwen2_5_VLProcessor, "qwen2_5_vl", vision
    )


def _build_qwen3_vl():
    vision = {"num_position_embeddings": 16, "deepstack_visual_indexes": [0]}
    return _build_qwen(
        transformers.Qwen3VLConfig, transformers.Qwen3VLProcessor, "qwen3_vl", vision
    )


def _build_qwen3_5():
    return _build_qwen(
        transformers.Qwen3_5Config,
        transformers.Qwen3VLProcessor,
        "qwen3_5_nothink",
        {"num_position_embeddings": 16},
        layer_types=["linear_attention", "full_attention"],
        linear_key_head_dim=8,
        linear_value_head_dim=8,
        linear_num_key_heads=2,
        linear_num_value_heads=2,
    )


def _build_with_clip(config_class, processor_class, pixels_class, template, **grids):
    tokenizer = _a_tokenizer(eos="</s>", adds_bos=True, image_token="<image>")
    config = config_class(
        text_config=_a_text_config(tokenizer, model_type="llama"),
        vision_config=_VIT | {"model_type": "clip_vision_model"},
        image_token_index=tokenizer.image_token_id,
        **grids,
    )
    pixels = pixels_class(size={"shortest_edge": 32}, crop_size=_TILE, **grids)
    return _a_model(config), processor_class(
        pixels, tokenizer, 8, "default", template, num_additional_image_tokens=1
    )


def _build_llava():
    return _build_with_clip(
        transformers.LlavaConfig,
        transformers.LlavaProcessor,
        transformers.CLIPImageProcessorPil,
        _LLAVA_TEMPLATE,
    )


def _build_llava_next():
    return _build_with_clip(
        transformers.LlavaNextConfig,
        transformers.LlavaNextProcessor,
        transformers.LlavaNextImageProcessorPil,
        read_template("llava_next"),
        image_grid_pinpoints=_GRIDS,
    )


def _build_llava_onevision():
    tokenizer = _a_tokenizer(image_token="<image>", video_token="<video>")
    config = transformers.LlavaOnevisionConfig(
        text_config=_a_text_config(tokenizer, model_type="qwen2"),
        vision_config=_VIT | {"model_type": "siglip_vision_model", "vision_use_head": False},
        image_token_index=tokenizer.image_token_id,
        video_token_index=tokenizer.video_token_id,
        image_grid_pinpoints=_GRIDS,
    )
    pixels = transformers.LlavaOnevisionImageProcessorPil(size=_TILE, image_grid_pinpoints=_GRIDS)
    videos = transformers.LlavaOnevisionVideoProcessor()
    return _a_model(config), transformers.LlavaOnevisionProcessor(
        pixels, tokenizer, videos, 16, "full", _write_chatml("<image>")
    )


def _build_mistral3():
    tokenizer = _a_tokenizer("[IMG]", "[IMG_BREAK]", "[IMG_END]")
    config = transformers.Mistral3Config(
        text_config=_a_text_config(tokenizer, model_type="mistral"),
        vision_config=_VIT | {"model_type": "pixtral", "image_size": 64, "head_dim": 8},
        image_token_index=tokenizer.convert_tokens_to_ids("[IMG]"),
        tie_word_embeddings=False,
    )
    pixels = transformers.PixtralImageProcessorPil(size={"longest_edge": 64}, patch_size=8)
    return _a_model(config), transformers.PixtralProcessor(
        pixels, tokenizer, 8, 2, _write_chatml("[IMG]")
    )


def _build_internvl():
    tokenizer = _a_tokenizer(
        start_image_token="<img>",
        end_image_token="</img>",
        context_image_token="<IMG_CONTEXT>",
        video_token="<video>",
    )
    config = transformers.InternVLConfig(
        text_config=_a_text_config(tokenizer, model_type="qwen2"),
        vision_config=dict(_VIT),
        image_token_id=tokenizer.context_image_token_id,
        image_seq_length=4,
        tie_word_embeddings=False,
    )
    pixels = transformers.GotOcr2ImageProcessorPil(size=_TILE)
    videos = transformers.InternVLVideoProcessor()
    return _a_model(config), transformers.InternVLProcessor(
        pixels, tokenizer, videos, 4, _write_chatml("<IMG_CONTEXT>\n")
    )


def _build_idefics3():
    special = ("<image>", "<fake_token_around_image>", "<end_of_utterance>", "<global-img>")
    tokenizer = _a_tokenizer(*special, eos="<end_of_utterance>")
    config = transformers.Idefics3Config(
        text_config=_a_text_config(tokenizer, model_type="llama"),
        vision_config=dict(_VIT),
        image_token_id=tokenizer.convert_tokens_to_ids("<image>"),
        pad_token_id=tokenizer.pad_token_id,
    )
    pixels = transformers.Idefics3ImageProcessorPil(
        size={"longest_edge": 64}, max_image_size={"longest_edge": 32}
    )
    return _a_model(config), transformers.Idefics3Processor(
        pixels, tokenizer, 4, read_template("idefics3")
    )


def _build_lfm2_vl():
    tokenizer = _a_tokenizer(
        image_token="<image>",
        image_start_token="<|image_start|>",
        image_end_token="<|image_end|>",
        image_thumbnail="<|img_thumbnail|>",
    )
    config = transformers.Lfm2VlConfig(
        text_config=_a_text_config(tokenizer, layer_types=["conv", "full_attention"]),
        vision_config=_VIT | {"patch_size": 16},
        image_token_id=tokenizer.image_token_id,
        projector_hidden_size=32,
        tie_word_embeddings=False,
    )
    pixels = transformers.Lfm2VlImageProcessor(
        min_image_tokens=4, max_image_tokens=16, tile_size=128
    )
    return _a_model(config), transformers.Lfm2VlProcessor(
        pixels, tokenizer, _write_chatml("<image>")
    )


BUILDERS = {
    "gemma3": _build_gemma3,
    "gemma4": _build_gemma4,
    "idefics3": _build_idefics3,
    "internvl": _build_internvl,
    "lfm2_vl": _build_lfm2_vl,
    "llava": _build_llava,
    "llava_next": _build_llava_next,
    "llava_onevision": _build_llava_onevision,
    "mistral3": _build_mistral3,
    "qwen2_vl": _build_qwen2_vl,
    "qwen2_5_vl": _build_qwen2_5_vl,
    "qwen3_vl": _build_qwen3_vl,
    "qwen3_5": _build_qwen3_5,
}
"""By `model_type`. Each returns a model and its processor."""
