"""Ten made-up banks that share out Banking77, and the scores of a head for each of them."""

from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from sentence_transformers import SentenceTransformer

from benchmarks.labeling.tasks import MODEL, Banking
from fedtrain.recipes.text_classification.frozen import FeatureHead

BANKS = tuple(f"bank-{number}" for number in range(10))
DELTA = 1e-5


@dataclass(frozen=True, slots=True)
class Scores:
    """Each bank's accuracy on the test set, for all labels and weighted by its own mix of them."""

    all_labels: list[float]
    own_mix: list[float]


class Banks:
    """The sizes are log-normal, and each label is shared out by a Dirichlet distribution."""

    def __init__(self, folder: Path) -> None:
        self._task = task = Banking(folder)
        self.labels = task.labels
        self.targets, self._test_targets = (
            torch.tensor([self.labels.index(label) for _, label in records])
            for records in (task.train, task.test)
        )
        rng = np.random.default_rng(0)
        sizes = rng.lognormal(0, 0.5, len(BANKS))
        shares = rng.dirichlet(sizes / sizes.mean(), len(self.labels))
        owners = np.array([rng.choice(len(BANKS), p=shares[at]) for at in self.targets])
        self.rows = [np.flatnonzero(owners == at) for at in range(len(BANKS))]

        encoder = SentenceTransformer(MODEL)
        self.features, self._test_features, self._names = (
            torch.from_numpy(encoder.encode(texts, normalize_embeddings=True))
            for texts in (
                [text for text, _ in task.train],
                task.list_texts(),
                [label.replace("_", " ") for label in self.labels],
            )
        )

    def write_files(self, folder: Path) -> None:
        """The test files are small, because only fineTune needs them; `score` uses all records."""
        for bank, rows in zip(BANKS, self.rows, strict=True):
            (folder / bank).mkdir(parents=True)
            self._task.write(folder / bank / "train.csv", [self._task.train[at] for at in rows])
            self._task.write(folder / bank / "test.csv", self._task.test[::200])

    def create_head(self) -> FeatureHead:
        """The recipe's initial model."""
        return FeatureHead(self._names, {}, multi_label=False)

    @torch.no_grad()
    def score(self, heads: list[FeatureHead]) -> Scores:
        """Score the head of each bank."""
        scores = Scores([], [])
        for head, rows in zip(heads, self.rows, strict=True):
            right = (head(self._test_features).argmax(1) == self._test_targets).double()
            by_label = self._test_targets.bincount(right) / self._test_targets.bincount()
            scores.all_labels.append(right.mean().item())
            scores.own_mix.append(by_label[self.targets[rows]].mean().item())
        return scores
