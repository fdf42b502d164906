"""The training script of `benchmarks.compression`: fine-tunes all weights of a language model.

Each participant has its own kind of text, and the held-out loss covers all three kinds.
"""

import argparse
import pydoc_data.topics
import sysconfig
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

import fedtrain

LENGTH, BATCH, HELD_OUT, LEARNING_RATE = 64, 2, 16, 1e-4


def read_texts() -> dict[str, list[str]]:
    """Python's language reference, its standard library, and the C++ headers of PyTorch."""
    sources = sorted(Path(sysconfig.get_path("stdlib")).glob("*.py"))
    headers = sorted(Path(torch.__file__).parent.glob("include/ATen/*.h"))
    return {
        "prose": [text[:4000] for _, text in sorted(pydoc_data.topics.topics.items())],
        "python": [file.read_text(encoding="utf-8")[2000:4000] for file in sources],
        "cpp": [file.read_text(encoding="utf-8")[:2000] for file in headers],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--model", required=True)
    parser.add_argument("--steps", type=int, required=True)
    parser.add_argument("--text", required=True)
    given = parser.parse_args()
    tokenizer = AutoTokenizer.from_pretrained(given.model)
    # Without dropout, which would only add noise to the comparison.
    model = AutoModelForCausalLM.from_pretrained(given.model, dtype=torch.float32).eval()

    def cut_windows(texts: list[str]) -> torch.Tensor:
        ids = tokenizer("\n".join(texts), verbose=False)["input_ids"]
        return torch.tensor(ids[: len(ids) // LENGTH * LENGTH]).view(-1, LENGTH)

    kinds = read_texts()
    windows = cut_windows([text for number, text in enumerate(kinds[given.text]) if number % 5])

    @torch.no_grad()
    def evaluate(model: torch.nn.Module) -> dict[str, float]:
        held_out = [cut_windows(texts[::5]) for texts in kinds.values()]
        test = torch.cat([one[:: len(one) // HELD_OUT][:HELD_OUT] for one in held_out])
        losses = [model(batch, labels=batch).loss.item() for batch in test.split(4)]
        return {"loss": sum(losses) / len(losses)}

    for rnd in fedtrain.rounds(model, evaluate=evaluate):
        optimizer = torch.optim.AdamW(model.parameters(), LEARNING_RATE, weight_decay=0, fused=True)
        order = torch.randperm(len(windows), generator=torch.Generator().manual_seed(rnd.seed))
        for batch in windows[order[: given.steps * BATCH]].split(BATCH):
            model(batch, labels=batch).loss.backward()
            optimizer.step()
            optimizer.zero_grad()
        rnd.submit(samples=given.steps * BATCH)


if __name__ == "__main__":
    main()
