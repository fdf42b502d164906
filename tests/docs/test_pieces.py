"""The YAML on all pages of the documentation is valid once it is completed to a whole training."""

from typing import Any

import pytest
import yaml

from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation import mistakes, validate
from fedoperator.client import cluster_fields
from fedoperator.rounds.status.warnings import overrides
from tests.support.docs import DOCS, ROOT, blocks
from tests.support.manifest_pieces import WHOLE, whole

PAGES = [*sorted(DOCS.rglob("*.md")), ROOT / "README.md"]
PIECES = [
    pytest.param(text, id=f"{page.relative_to(ROOT)}-{number}")
    for page in PAGES
    for number, (_, text) in enumerate(blocks(page, "yaml"))
]


def test_there_are_pieces() -> None:
    assert len(PIECES) > 15


@pytest.mark.parametrize("text", PIECES)
def test_a_piece_is_valid(text: str) -> None:
    for piece in yaml.safe_load_all(text):
        if (document := whole(piece)) is not None:
            assert [str(problem) for problem in validate.check_training(None, document)] == []
            check_harmless(document)


def check_harmless(document: dict[str, Any]) -> None:
    spec = TrainingSpec.model_validate(document["spec"])
    assert mistakes.find(spec, for_cluster=False) == []
    assert overrides.find_warnings(spec) == []


def test_no_example_has_a_mistake_or_drops_a_common_setting() -> None:
    texts = [file.read_text() for file in ROOT.glob("examples/**/*.yaml")]
    documents = [one for text in texts for one in yaml.safe_load_all(text)]
    trainings = [one for one in documents if one.get("kind") == WHOLE["kind"]]
    assert len(trainings) > 10
    for training in trainings:
        check_harmless(cluster_fields.fill_in(training))
