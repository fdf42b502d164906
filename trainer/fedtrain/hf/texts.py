"""Collects the config and tokenizer files that are published with a Trainer's model."""

import copy
import tempfile
from pathlib import Path
from typing import Any

from transformers import Trainer

from fedtrain.files import modeltexts
from fedtrain.models.peftmodel import peft_model


def collect_texts(trainer: Trainer) -> dict[str, str]:
    """The model's config and tokenizer files, so that Transformers can load the global model."""
    adapted = peft_model(trainer.model)
    whole: Any = trainer.model
    with tempfile.TemporaryDirectory() as folder:
        if adapted is not None:
            adapted.peft_config[adapted.active_adapter].save_pretrained(folder)
        elif hasattr(whole, "save_pretrained"):
            config = copy.deepcopy(whole.config)
            config.architectures = [type(whole).__name__]
            config.save_pretrained(folder)
            if getattr(whole, "generation_config", None) is not None:
                whole.generation_config.save_pretrained(folder)
        if trainer.processing_class is not None:
            trainer.processing_class.save_pretrained(folder)
        files = sorted(Path(folder).iterdir())
        return {
            file.name: file.read_text(encoding="utf-8")
            for file in files
            if file.name.endswith(modeltexts.ENDINGS)
        }
