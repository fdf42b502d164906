"""Applies mutated patches, and checks that each gives the right model or is refused."""

import contextlib
import io
import json
import shutil
import struct
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from random import Random

from fedtrain.contract import (
    MANIFEST_FILE,
    MODEL_FILE,
    PATCH_DESCRIPTOR,
    PATCH_FILE,
    Patch,
    PatchExit,
)
from fedtrain.patch.__main__ import main
from fedtrain.patch.errors import BadPatch
from fedtrain.patch.reader import read_descriptor
from tests.support.aggregation.fuzz import mutations
from tests.support.aggregation.fuzz.batch import MUTANTS, Broken
from tests.support.aggregation.patches import (
    CODECS,
    PatchedTraining,
    hash_files,
    read_model,
    to_bytes,
)


@dataclass(frozen=True, slots=True)
class PatchBatch:
    """A round's patch and its mutants; a seed and the number of a batch determine all of them."""

    seed: int
    number: int

    def run(self, root: Path) -> Counter[str]:
        """Count how often the program ended with each exit code. Raises Broken."""
        rng = Random(f"patch-{self.seed}-{self.number}")
        training = PatchedTraining(root / "exchange", download=rng.choice([*CODECS.values()]))
        with contextlib.redirect_stdout(io.StringIO()):
            training.run_round()
        (patch,), before = training.list_patches(), hash_files(training.initial)
        wanted = to_bytes(read_model(training.folder))
        ends: Counter[str] = Counter()
        for number in range(MUTANTS):
            folder, new = root / f"patch-{number}", root / f"new-{number}"
            shutil.copytree(training.root / patch.folder, folder)
            new.mkdir()
            shutil.copy(training.folder / MANIFEST_FILE, new)
            _mutate(folder, rng)
            with contextlib.redirect_stderr(io.StringIO()) as output:
                code = main([*map(str, (training.initial, new, folder)), "--digest", patch.digest])
            if code == PatchExit.OK:
                is_right = to_bytes(read_model(new)) == wanted
            else:
                is_clean = len(output.getvalue().splitlines()) == 1
                is_right = is_clean and not list(new.glob(f"*{MODEL_FILE}"))
                is_right &= code in _allowed_failures(folder, patch)
            if not is_right or hash_files(training.initial) != before:
                raise Broken(f"{folder} ended with {code}: {output.getvalue()}")
            ends["patches applied" if code == PatchExit.OK else "patches refused"] += 1
        return ends


def _allowed_failures(folder: Path, patch: Patch) -> list[PatchExit]:
    """The old model is sound, so it may be blamed only if the descriptor names another one."""
    with contextlib.suppress(BadPatch):
        found = read_descriptor(folder)
        if (found.base, found.schema) != (patch.base, patch.schema):
            return [PatchExit.BAD_PATCH, PatchExit.DAMAGED_MODEL]
    return [PatchExit.BAD_PATCH]


def _mutate(folder: Path, rng: Random) -> None:
    """Change the tensors, the header or the descriptor of a patch, or the kind of its files."""
    file, descriptor = folder / PATCH_FILE, folder / PATCH_DESCRIPTOR
    data, document = file.read_bytes(), json.loads(descriptor.read_text())
    end = 8 + int.from_bytes(data[:8], "little")
    draft = mutations.Draft(json.loads(data[8:end]), bytearray(data[end:]), rng)
    changes = rng.choice([0, 1, 1, 1, 2, 3])
    for _ in range(changes):
        rng.choice(mutations.DRAFTS)(draft)
    text = mutations.texts(draft.text(), rng) if rng.random() < 0.12 else draft.text()
    length = mutations.lengths(len(text), rng) if rng.random() < 0.04 else len(text)
    size = file.write_bytes(struct.pack("<Q", length) + text + draft.data)
    if rng.random() < 0.9:  # otherwise the size alone would give most mutants away
        document["files"][PATCH_FILE] = size
    if changes == 0 or rng.random() < 0.1:
        mutations.receipts(rng.choice([document, document, document["codec"]]), rng)
    text = json.dumps(document).encode()
    descriptor.write_bytes(mutations.texts(text, rng) if rng.random() < 0.06 else text)
    if rng.random() < 0.05:
        path = rng.choice([file, descriptor])
        moved = path.rename(folder / "moved")
        rng.choice([path.mkdir, path.touch, lambda: path.symlink_to(moved), lambda: None])()
