"""Notes of random words, which a tiny model can only learn by heart."""

import json
import random

RECITING = {"epochs": 150, "batchSize": 30, "learningRate": 0.01}


def write_notes(folder):
    """Write 30 notes to train on and 20 to test, and return the former."""
    dice = random.Random(0)

    def a_note(number):
        words = " ".join(f"w{dice.randrange(5, 20)}" for _ in range(20))
        return {"prompt": f"w{5 + number % 15} w{5 + number // 15}", "completion": words}

    folder.mkdir(parents=True, exist_ok=True)
    notes = list(map(a_note, range(50)))
    for name, own in (("train", notes[:30]), ("test", notes[30:])):
        (folder / f"{name}.jsonl").write_text("".join(json.dumps(note) + "\n" for note in own))
    return notes[:30]
