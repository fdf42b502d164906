"""Builds tiny Hugging Face checkpoints and tokenizers, and trains adapters on them."""

from pathlib import Path

from tests.support.models.language_model import a_language_model, moved


def a_tokenizer(**options):
    from tokenizers import Tokenizer, models, pre_tokenizers
    from transformers import PreTrainedTokenizerFast

    words = Tokenizer(models.WordLevel({f"w{n}": n for n in range(10)}, unk_token="w0"))
    words.pre_tokenizer = pre_tokenizers.Whitespace()
    return PreTrainedTokenizerFast(
        tokenizer_object=words, eos_token="w2", pad_token="w0", **options
    )


def a_checkpoint(folder: Path, model=None) -> Path:
    (a_language_model() if model is None else model).save_pretrained(folder)
    a_tokenizer().save_pretrained(folder)
    return folder


def an_encoder(kind="BertModel"):
    import transformers

    small = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 2}
    config = transformers.BertConfig(vocab_size=11, num_hidden_layers=1, **small)
    return getattr(transformers, kind)(config)


def texts_of(model, tokenizer, tmp_path):
    from transformers import Trainer, TrainingArguments

    from fedtrain.hf.config_files import collect_model_files

    arguments = TrainingArguments(str(tmp_path / "trainer"), use_cpu=True, report_to=[])
    trainer = Trainer(model=model, args=arguments, processing_class=tokenizer)
    return collect_model_files(trainer.model, trainer.processing_class)


def train(training, model, tmp_path, tokenizer=None) -> Path:
    """Run one round with the Trainer's texts, and return the folder of the global model."""
    training.begin(model, files=texts_of(model, tokenizer, tmp_path))
    training.train("north", model, lambda: moved(model))
    training.aggregate()
    return training.folder


def adapt(folder: Path, **options):
    from peft import LoraConfig, get_peft_model
    from transformers import AutoModelForCausalLM

    options = {"r": 2, "target_modules": ["q_proj"], "task_type": "CAUSAL_LM", **options}
    base = AutoModelForCausalLM.from_pretrained(folder)
    return get_peft_model(base, LoraConfig(**options)).eval()


def a_multimodal_checkpoint(folder: Path) -> Path:
    """A Gemma 3 with a vision tower, and its processor."""
    import transformers

    from tests.support.models.published import use_published_names

    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1}
    sizes |= {"num_attention_heads": 2}
    config = transformers.Gemma3Config(
        text_config=sizes
        | {"vocab_size": 32, "num_key_value_heads": 2, "head_dim": 8, "rope_theta": 7.0},
        vision_config=sizes | {"image_size": 16, "patch_size": 8},
        mm_tokens_per_image=4,
    )
    transformers.Gemma3ForConditionalGeneration(config).save_pretrained(folder)
    use_published_names(folder)
    marks = {"boi_token": "w7", "eoi_token": "w8", "image_token": "w9"}
    tokenizer, images = (
        a_tokenizer(extra_special_tokens=marks),
        transformers.Gemma3ImageProcessorPil(),
    )
    transformers.Gemma3Processor(images, tokenizer, image_seq_length=4).save_pretrained(folder)
    return folder
