"""Runs inside an image, and fails unless it can do its job. `check-image` pipes this file in.

It needs no network, and nothing from the repository.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from fedtrain.contract import VERSION
from fedtrain.kernel.library import load_kernel

_TIMEOUT = 900
_UNKNOWN = "<unk>"
_END = "</s>"


def run(*command: str) -> None:
    subprocess.run(command, check=True, timeout=_TIMEOUT)


def check_controller() -> None:
    run("python", "-c", "import fedoperator.__main__, fedtrain.aggregation.entrypoint")
    run("python", "-m", "fedoperator.cli", "--version")


def check_tracker() -> None:
    run("python", "-c", "import mlflow, tensorboard.summary")
    run("python", "-m", "fedoperator.cli", "track", "--help")


def check_trainer() -> None:
    Path("step.py").write_text(
        "import torch\n"
        "from fedtrain import rounds\n"
        "torch.nn.Linear(2, 1)(torch.ones(2)).backward()\n"
    )
    run("python", "step.py")
    run("sh", "-c", "torchrun --help > /dev/null")


def save_tiny_model(folder: str, words: list[str]) -> None:
    import tokenizers
    import transformers

    vocabulary = {word: number for number, word in enumerate([_UNKNOWN, _END, *words])}
    splitter = tokenizers.Tokenizer(tokenizers.models.WordLevel(vocabulary, unk_token=_UNKNOWN))
    splitter.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=splitter, eos_token=_END)
    tokenizer.save_pretrained(folder)
    config = transformers.LlamaConfig(
        vocab_size=len(vocabulary),
        hidden_size=32,
        intermediate_size=64,
        num_hidden_layers=1,
        num_attention_heads=2,
        eos_token_id=vocabulary[_END],
    )
    transformers.set_seed(0)
    transformers.LlamaForCausalLM(config).save_pretrained(folder)


def check_recipes() -> None:
    """Train a tiny language model for one round, which must lower its loss."""
    import yaml

    words = ["one", "two", "three", "four"]
    save_tiny_model("base", words)
    Path("data").mkdir()
    for name, repeats in {"train": 3, "test": 2}.items():
        record = json.dumps({"text": " ".join(words * repeats)})
        Path("data", f"{name}.jsonl").write_text(f"{record}\n" * 40)
    data = {"files": ["train.jsonl"], "testFiles": ["test.jsonl"]}
    training = {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedTraining",
        "metadata": {"name": "tiny"},
        "spec": {
            "rounds": 1,
            "pods": "Resident",
            "model": {"base": {"claimName": "base"}},
            "recipe": {"name": "SFT", "data": data, "steps": 5, "learningRate": 0.005},
            "adapters": {"rank": 4},
            "evaluation": {"baselines": ["Initial"]},
            "participants": [{"name": "north", "data": {"claimName": "data"}}],
        },
    }
    Path("federation.yaml").write_text(yaml.safe_dump(training))
    run("fedtrain", "run", "federation.yaml", "--out=out", "--claim=base=base", "--claim=data=data")
    status = yaml.safe_load(Path("out/status.yaml").read_text())
    scores = status["baselines"]["mean"]
    if not scores["together"]["loss"] < scores["initial"]["loss"]:
        sys.exit(f"the round has not lowered the loss: {scores}")


CHECKS = {
    "controller": check_controller,
    "tracker": check_tracker,
    "trainer": check_trainer,
    "recipes": check_recipes,
    "recipes-cpu": check_recipes,
}


def main(target: str) -> None:
    if target not in CHECKS:
        sys.exit(f"{target} is not a target of the Dockerfile; use one of {', '.join(CHECKS)}")
    if os.getuid() == 0:
        sys.exit("the image runs as root")
    if load_kernel() is None:
        sys.exit("the image has no working compiled kernel")
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        CHECKS[target]()
    print(f"the image {target} of fedtrain {VERSION} works")


if __name__ == "__main__":
    main(sys.argv[1])
