"""A training that has started keeps the defaults that it was stored with."""

from typing import Any

import pytest

from fedoperator.api import stored_defaults
from fedoperator.api.status import TrainingStatus
from fedoperator.api.validation import validate
from fedoperator.common.errors import UsageError
from fedoperator.local import validation
from tests.support.rounds.simulator import START

ROWS = {"weight.by": "Tokens", "security.fsGroup": 1000, "recipe.maxLength": 512}
STORED = {"weight": {"by": "Tokens"}, "security": {"fsGroup": 1000}}


@pytest.fixture(autouse=True)
def changed_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stored_defaults, "FORMER_DEFAULTS", ROWS)


@pytest.mark.parametrize(
    ("stored", "given", "expected"),
    [
        (STORED, {}, STORED),
        (STORED, {"weight": None}, STORED),
        (STORED, {"weight": {"max": 9}}, STORED | {"weight": {"by": "Tokens", "max": 9}}),
        (STORED, {"security": {"fsGroup": 7}}, STORED | {"security": {"fsGroup": 7}}),
        (STORED, {"security": {"fsGroup": None}}, STORED | {"security": {"fsGroup": None}}),
        (STORED, {"weight": "heavy"}, STORED | {"weight": "heavy"}),
        ({"weight": {"by": "Uniform"}}, {}, {}),
        ({"recipe": {"maxLength": 512}}, {"recipe": {}}, {"recipe": {"maxLength": 512}}),
        ({"recipe": {"maxLength": 512}}, {}, {}),
    ],
)
def test_only_a_former_default_that_the_manifest_omits_is_inherited(
    started: Any, stored: Any, given: Any, expected: Any
) -> None:
    assert stored_defaults.inherit(started({"spec": stored}), {"spec": given})["spec"] == expected


def test_a_training_that_has_not_started_gets_the_new_defaults() -> None:
    assert stored_defaults.inherit({"spec": STORED}, {"spec": {}}) == {"spec": {}}


def test_a_quorum_of_one_goes_with_its_line_unless_it_was_the_default(monkeypatch: Any) -> None:
    monkeypatch.undo()
    stored = {"spec": {"quorum": {"minimum": 1}}, "status": {"round": 2}}
    assert stored_defaults.inherit(stored, {"spec": {}})["spec"] == {"quorum": {"minimum": 1}}
    stored["status"] = {"round": 2, "startedWith": "0.11.0"}
    assert stored_defaults.inherit(stored, {"spec": {}})["spec"] == {}


def test_a_local_run_resumes_with_its_unchanged_manifest(a_training: Any) -> None:
    old = validation.validate_training(a_training(**STORED), None)
    old = old.replace(status=TrainingStatus(round=1, started_at=START))
    assert validation.validate_training(a_training(), old) is old
    with pytest.raises(UsageError, match=r"spec\.weight: cannot be changed"):
        validation.validate_training(a_training(weight={"by": "Samples"}), old)


@pytest.mark.stored
def test_a_stored_exchange_keeps_its_access_modes(a_training: Any, monkeypatch: Any) -> None:
    monkeypatch.undo()
    stored = a_training(exchange={"size": "1Gi", "accessModes": ["ReadWriteMany"]})
    stored["status"] = {"round": 2, "startedWith": "0.11.0"}
    assert validate.check_training(stored, stored_defaults.inherit(stored, a_training())) == []
