"""The model of FLARE's server. As a program, it saves FLARE's model file as a PEFT adapter.

python flare_model.py FILE FOLDER
"""

import os
import sys

import peft
import torch

sys.path.insert(0, os.environ["BENCH_FOLDER"])
from with_trl import load_model


class Adapter(torch.nn.Module):
    """Its state is only the adapter, so that FLARE does not send the base model."""

    def __init__(self):
        super().__init__()
        self.adapted = load_model()

    def state_dict(self):
        return peft.get_peft_model_state_dict(self.adapted)


if __name__ == "__main__":
    model = load_model()
    loaded = peft.set_peft_model_state_dict(model, torch.load(sys.argv[1])["model"])
    assert not loaded.unexpected_keys
    model.save_pretrained(sys.argv[2])
