"""The two data sets: how they are split, trained on and scored."""

import csv
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
SITES = ("a", "b", "c", "d", "e")
SHARES = np.array([0.35, 0.28, 0.18, 0.12, 0.07])
EPOCHS, BATCH, WARMUP, ROUNDS = 3, 16, 0.1, 12
POOLED_RATE = 2e-4
FEDERATED_RATE = 2 * POOLED_RATE
"""Five participants average their steps, as if the batch were five times as large."""

Record = tuple[Any, Any]
"""What the model reads, and what it should answer."""


class Task(ABC):
    recipe: str
    oracle: str
    shown: Sequence[str]
    extension: str
    labels: list[str]

    def __init__(self, folder: Path) -> None:
        self.train, self.test = (self.read(folder / f"{n}.{self.extension}") for n in _SPLITS)

    @abstractmethod
    def read(self, path: Path) -> list[Record]: ...

    @abstractmethod
    def write(self, path: Path, records: Sequence[Record]) -> None: ...

    @abstractmethod
    def assign(self, records: Sequence[Record]) -> Sequence[int]:
        """The site of each record."""

    @abstractmethod
    def list_texts(self) -> list[str]:
        """The test records as a user would give them to the export."""

    @abstractmethod
    def score_export(self, outputs: Sequence[Any]) -> dict[str, float]: ...

    @abstractmethod
    def build_baseline(self, tokenizer: Any) -> tuple[Any, Any]:
        """The model and the collator, as in Transformers' guide to the task."""

    @abstractmethod
    def encode(self, tokenizer: Any, record: Record) -> dict[str, Any]: ...

    @abstractmethod
    def score_baseline(self, predicted: Any, labels: Any) -> dict[str, float]: ...

    def write_sites(self, folder: Path) -> list[int]:
        """Write each participant's files, and return their numbers of training records."""
        for split, records in zip(_SPLITS, (self.train, self.test), strict=True):
            owners = self.assign(records)
            for at, site in enumerate(SITES):
                (folder / site).mkdir(parents=True, exist_ok=True)
                own = [one for one, owner in zip(records, owners, strict=True) if owner == at]
                self.write(folder / site / f"{split}.{self.extension}", own)
        sizes: list[int] = np.bincount(self.assign(self.train)).tolist()
        return sizes

    def list_trainings(self) -> dict[str, dict[str, Any]]:
        """The fields of each federated training that differ from the defaults."""
        recipe = {"epochs": EPOCHS / ROUNDS, "batchSize": BATCH, "learningRate": FEDERATED_RATE}
        recipe_with_schedule = recipe | {"schedule": "Linear", "warmup": WARMUP}
        return {"all weights": {"rounds": ROUNDS, "recipe": recipe_with_schedule}}


_SPLITS = ("train", "test")


class Banking(Task):
    recipe, oracle, extension = "TextClassification", "scikit-learn", "csv"
    shown = ("accuracy", "macro_f1")

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.labels = sorted({label for _, label in self.train})

    def read(self, path: Path) -> list[Record]:
        with path.open(newline="", encoding="utf-8") as file:
            return [(row["text"], row["category"]) for row in csv.DictReader(file)]

    def write(self, path: Path, records: Sequence[Record]) -> None:
        with path.open("w", newline="", encoding="utf-8") as file:
            csv.writer(file).writerows([("text", "category"), *records])

    def assign(self, records: Sequence[Record]) -> Sequence[int]:
        """Each label is shared out by a Dirichlet distribution whose mean parameter is 1."""
        rng = np.random.default_rng(0)
        mixes = {label: rng.dirichlet(SHARES * len(SITES)) for label in self.labels}
        return [int(rng.choice(len(SITES), p=mixes[label])) for _, label in records]

    def list_trainings(self) -> dict[str, dict[str, Any]]:
        frozen = {"rounds": 10, "recipe": {"freezeBase": True}}
        return {"frozen base": frozen, **super().list_trainings()}

    def list_texts(self) -> list[str]:
        return [text for text, _ in self.test]

    def score_export(self, outputs: Sequence[Any]) -> dict[str, float]:
        from sklearn import metrics

        true = [label for _, label in self.test]
        precision, recall, f1, _ = metrics.precision_recall_fscore_support(
            true, outputs, average="macro", zero_division=0
        )
        return {
            "accuracy": metrics.accuracy_score(true, outputs),
            "precision": precision,
            "recall": recall,
            "macro_f1": f1,
            "micro_f1": metrics.f1_score(true, outputs, average="micro"),
        }

    def build_baseline(self, tokenizer: Any) -> tuple[Any, Any]:
        import transformers

        kind = transformers.AutoModelForSequenceClassification
        model = kind.from_pretrained(MODEL, num_labels=len(self.labels))
        return model, transformers.DataCollatorWithPadding(tokenizer)

    def encode(self, tokenizer: Any, record: Record) -> dict[str, Any]:
        return {**tokenizer(record[0], truncation=True), "labels": self.labels.index(record[1])}

    def score_baseline(self, predicted: Any, labels: Any) -> dict[str, float]:
        return self.score_export([self.labels[at] for at in predicted])


class Diseases(Task):
    recipe, oracle, extension = "TokenClassification", "seqeval", "tsv"
    shown = ("precision", "recall", "micro_f1")
    tags = ("O", "B-Disease", "I-Disease")

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.labels = ["Disease"]

    def read(self, path: Path) -> list[Record]:
        blocks = path.read_text(encoding="utf-8").strip().split("\n\n")
        rows = ([line.split("\t") for line in block.strip().splitlines()] for block in blocks)
        return [([word for word, _ in own], [tag for _, tag in own]) for own in rows if own]

    def write(self, path: Path, records: Sequence[Record]) -> None:
        blocks = ("".join(f"{w}\t{t}\n" for w, t in zip(*one, strict=True)) for one in records)
        path.write_text("\n".join(blocks), encoding="utf-8")

    def assign(self, records: Sequence[Record]) -> Sequence[int]:
        """Each site has a run of sentences, so that abstracts and their diseases stay together."""
        ends = np.cumsum(SHARES)[:-1] * len(records)
        owners: list[int] = np.searchsorted(ends, np.arange(len(records))).tolist()
        return owners

    def list_texts(self) -> list[str]:
        return [" ".join(words) for words, _ in self.test]

    def score_export(self, outputs: Sequence[Any]) -> dict[str, float]:
        """Tag each character, so that an entity that ends inside a word is wrong too."""
        true, predicted = [], []
        for (words, tags), text, found in zip(self.test, self.list_texts(), outputs, strict=True):
            truth: list[str] = []
            for word, tag in zip(words, tags, strict=True):
                inner = "O" if tag == "O" else "I-Disease"
                truth += [tag if tag.startswith("I-") else "O"] * bool(truth)
                truth += [tag] + [inner] * (len(word) - 1)
            guess = ["O"] * len(text)
            for start, end in found:
                guess[start:end] = ["B-Disease"] + ["I-Disease"] * (end - start - 1)
            true.append(truth)
            predicted.append(guess)
        return _score_tags(true, predicted)

    def build_baseline(self, tokenizer: Any) -> tuple[Any, Any]:
        import transformers

        model = transformers.AutoModelForTokenClassification.from_pretrained(MODEL, num_labels=3)
        return model, transformers.DataCollatorForTokenClassification(tokenizer)

    def encode(self, tokenizer: Any, record: Record) -> dict[str, Any]:
        encoded = tokenizer(record[0], is_split_into_words=True, truncation=True)
        words = encoded.word_ids()
        labels = [
            -100 if word is None or word == before else self.tags.index(record[1][word])
            for before, word in zip([None, *words], words, strict=False)
        ]
        return {**encoded, "labels": labels}

    def score_baseline(self, predicted: Any, labels: Any) -> dict[str, float]:
        true, found = (
            [
                [self.tags[at] for at in row[own != -100]]
                for row, own in zip(rows, labels, strict=True)
            ]
            for rows in (labels, predicted)
        )
        return _score_tags(true, found)


def _score_tags(true: list[list[str]], predicted: list[list[str]]) -> dict[str, float]:
    from seqeval import metrics

    return {
        "precision": metrics.precision_score(true, predicted),
        "recall": metrics.recall_score(true, predicted),
        "micro_f1": metrics.f1_score(true, predicted),
        "macro_f1": metrics.f1_score(true, predicted, average="macro"),
    }


TASKS: dict[str, type[Task]] = {"banking77": Banking, "ncbi": Diseases}
