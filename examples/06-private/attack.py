"""Two attacks on what a hospital sends, without and with the privacy budget of federation.yaml.

    python attack.py      # prints a table, and draws attack.png

The attacker reads the hospital's update on the exchange, as the aggregator does. Most patients of
the hospital have the diagnosis 0 or 1. Each diagnosis from 2 to 8 has at most one patient, and the
diagnosis 9 has none. The model has a row of weights for each diagnosis. Training changes the rows
of all rare diagnoses alike, except that a row also gets the image of its one patient. The attacker
finds this image when it subtracts the row of diagnosis 9, which has no patient.
"""

import contextlib
import io
import json
import os
import runpy
import struct
import tempfile
import zlib
from pathlib import Path

import numpy as np
import yaml
from sklearn.datasets import load_digits

from fedtrain import contract
from fedtrain.contract import ModelRef, ParticipantTask, Role
from fedtrain.files.tensorfile import TensorFile

HERE = Path(__file__).parent
SPEC = yaml.safe_load((HERE / "federation.yaml").read_text())["spec"]
BUDGET = {**SPEC["privacy"]["budget"], "rounds": 1}
"""The hospital spends the whole budget in one round, which is best for the attacker."""

PIXELS, DIAGNOSES = load_digits(return_X_y=True)
FREQUENT = np.flatnonzero(DIAGNOSES < 2)[:290]
RARE, NOBODY = range(2, 9), 9


# ---- the hospital --------------------------------------------------------------------------------


class Hospital:
    """A hospital that runs train.py in this process. folder: the folder for the hospital's data and
    the exchange."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.attempts = folder, 0
        os.environ |= {contract.ROOT_ENV: str(folder), "DATA": str(folder / "patients.csv")}
        self.admit(FREQUENT)
        published = self.run(role=Role.INIT, round=0, attempt=1, output="global/0/1")
        manifest = json.loads((published / "manifest.json").read_text())
        self.model = ModelRef(path="global/0/1", digest=manifest["digest"])

    def update(self, patients: np.ndarray, budget: dict[str, float] | None) -> np.ndarray:
        """Train one round; return the update on the exchange, with a row for each diagnosis."""
        self.attempts += 1
        self.admit(patients)
        os.environ[contract.SCRATCH_ENV] = str(self.folder / f"scratch-{self.attempts}")
        sent = self.run(
            role=Role.TRAIN,
            round=1,
            attempt=self.attempts,
            output=f"updates/hospital/1/{self.attempts}",
            model=self.model,
            seed=self.attempts,
            budget=budget,
        )
        with TensorFile.open(sent / "update.safetensors") as file:
            return file.read("weight").reshape(10, 64)

    def admit(self, patients: np.ndarray) -> None:
        """Write the file with the hospital's patients, which train.py reads. patients: numbers of
        images.
        """
        np.savetxt(os.environ["DATA"], np.c_[PIXELS, DIAGNOSES][patients], "%d", delimiter=",")

    def run(self, **task: object) -> Path:
        """Give train.py a task, as the operator does; return the folder that it publishes."""
        given = ParticipantTask(training="private", uid="attack", participant="hospital", **task)
        os.environ[contract.TASK_ENV] = contract.encode_task(given)
        log = io.StringIO()
        with contextlib.redirect_stdout(log), contextlib.redirect_stderr(log):
            runpy.run_path(str(HERE / "train.py"))
        return self.folder / given.output


# ---- the attacker --------------------------------------------------------------------------------


def images(update: np.ndarray) -> np.ndarray:
    """Attack 1: read the images of the patients with the diagnoses 2 to 8 from an update."""
    return update[RARE] - update[NOBODY]


def suspicions(update: np.ndarray, patients: np.ndarray) -> np.ndarray:
    """Attack 2: measure how much each patient's image looks like the image that the update has for
    the patient's diagnosis.
    """
    return (images(update) * PIXELS[patients]).sum(axis=1)


def attack(hospital: Hospital, budget: dict[str, float] | None, times: int) -> tuple[float, float]:
    """Attack `times` updates, each with other patients; return (correlation, AUC).

    correlation: how similar patients' images are to those that the attacker reads from the update;
    1 is equal. AUC: how often a patient in the hospital's data looks more suspicious than a patient
    who is not in the data; 0.5 is chance.
    """
    chance = np.random.default_rng(0)
    alike, members, others = [], [], []
    for number in range(times):
        asked = rare_patients(chance)
        inside = np.array(RARE) % 2 == number % 2  # the hospital has every second patient
        update = hospital.update(np.r_[FREQUENT, asked[inside]], budget)
        pairs = zip(images(update)[inside], PIXELS[asked[inside]], strict=True)
        alike += [np.corrcoef(found, true)[0, 1] for found, true in pairs]
        suspicion = suspicions(update, asked)
        members += list(suspicion[inside])
        others += list(suspicion[~inside])
    return float(np.mean(alike)), float(np.greater.outer(members, others).mean())


def rare_patients(chance: np.random.Generator) -> np.ndarray:
    """The numbers of seven random images, one for each of the diagnoses 2 to 8."""
    return np.array([chance.choice(np.flatnonzero(one == DIAGNOSES)) for one in RARE])


# ---- the picture ---------------------------------------------------------------------------------


def draw(rows: list[np.ndarray], path: Path) -> None:
    """Write rows of images as a PNG file; each image is stretched from white to black."""
    lines = []
    for row in rows:
        tiles = [255 - 255 * (one - one.min()) / np.ptp(one) for one in row.reshape(-1, 8, 8)]
        large = [np.pad(np.kron(tile, np.ones((10, 10))), 5, constant_values=255) for tile in tiles]
        lines.append(np.hstack(large))
    pixels = np.vstack(lines).astype(np.uint8)
    height, width = pixels.shape
    chunks = {
        b"IHDR": struct.pack(">IIBBBBB", width, height, 8, 0, 0, 0, 0),  # 8 bits of gray
        b"IDAT": zlib.compress(np.pad(pixels, ((0, 0), (1, 0))).tobytes(), 9),  # 0: no PNG filter
        b"IEND": b"",
    }
    with path.open("wb") as file:
        file.write(b"\x89PNG\r\n\x1a\n")
        for name, data in chunks.items():
            file.write(struct.pack(">I", len(data)) + name + data)
            file.write(struct.pack(">I", zlib.crc32(name + data)))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        hospital = Hospital(Path(folder))
        print("             images (correlation)   who was in the data (AUC)")
        for name, budget, times in (
            ("no budget", None, 5),
            (f"epsilon {BUDGET['epsilon']}", BUDGET, 40),
        ):
            correlation, auc = attack(hospital, budget, times)
            print(f"{name:12} {correlation:20.2f}   {auc:25.2f}", flush=True)
        shown = rare_patients(np.random.default_rng(1))
        found = [images(hospital.update(np.r_[FREQUENT, shown], b)) for b in (None, BUDGET)]
        draw([PIXELS[shown], *found], HERE / "attack.png")
