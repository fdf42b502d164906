"""Made-up prompts and answers, whose lengths vary as those of conversations do."""

import json
from pathlib import Path

import numpy as np

STEPS, BATCH_SIZE, MAX_LENGTH = 3, 16, 2048


def draw_lengths() -> list[int]:
    """The tokens of each record: log-normal with a median of 300, and cut at 2,000."""
    lengths = np.random.default_rng(1).lognormal(np.log(300), 0.8, STEPS * BATCH_SIZE)
    return [int(length) for length in lengths.clip(16, 2000)]


def write_records(path: Path) -> None:
    """Each word is a token, and the answer has 30% to 90% of them."""
    generator = np.random.default_rng(2)
    with path.open("w") as file:
        for length in draw_lengths():
            words = [f" w{n}" for n in generator.integers(3, 32, length - 1)]
            cut = int(length * generator.uniform(0.1, 0.7))
            # Both systems append the EOS token, which TRL does in the text, hence the last space.
            record = {"prompt": "".join(words[:cut]), "completion": "".join(words[cut:]) + " "}
            print(json.dumps(record), file=file)
