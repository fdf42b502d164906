"""Documents that `fedtrain run` accepts as a training."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from fedoperator.api.base import truncate_time
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.common.errors import UsageError
from fedoperator.local import validation
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir

FIRST = Path(__file__).parents[2] / "examples" / "00-first" / "federation.yaml"


def test_a_laptop_needs_neither_an_exchange_nor_an_image(tmp_path: Path) -> None:
    document = yaml.safe_load(FIRST.read_text())
    document["spec"]["exchange"] = {"size": "1Gi"}
    with_one = validation.validate_training(document, None)
    del document["spec"]["exchange"], document["spec"]["trainer"]["image"]
    without = validation.validate_training(document, None)
    assert without.spec.exchange == with_one.spec.exchange
    assert (
        list(
            Machine(folder=RunDir(tmp_path), scripts=FIRST.parent, claims={}).find_warnings(
                without.spec
            )
        )
        == []
    )


def started(document: dict[str, Any]) -> Training:
    """The training that `document` describes, as it is after it has started."""
    status = TrainingStatus(round=0, started_at=truncate_time(datetime.now(UTC)))
    return validation.validate_training(document, None).model_copy(update={"status": status})


def test_a_site_can_join_a_training_that_runs_without_sites() -> None:
    document = yaml.safe_load(FIRST.read_text())
    del document["spec"]["exchange"], document["spec"]["trainer"]["image"]
    old = started(document)
    document["spec"]["participants"].append({"name": "hospital-a", "site": "hospital-a"})
    document["spec"] |= {"quorum": {"deadline": "3h"}}
    new = validation.validate_training(document, old)
    assert (new.generation, new.spec.participants[-1].site) == (2, "hospital-a")


def test_the_tensors_on_the_exchange_stay_fixed() -> None:
    document = yaml.safe_load(FIRST.read_text())
    document["spec"]["exchange"] = {"size": "1Gi", "exclude": ["head.*"]}
    for participant in document["spec"]["participants"]:
        participant["scratch"] = {"claimName": f"{participant['name']}-scratch"}
    old = started(document)
    del document["spec"]["exchange"]
    with pytest.raises(UsageError, match=r"(?s)^spec\.exchange: .*\nuse a different --out"):
        validation.validate_training(document, old)


def test_a_quantity_may_be_a_whole_number_with_a_point() -> None:
    spec = {"rounds": 1, "trainer": {"command": ["c"]}, "participants": [{"name": "a"}]}
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = {**about, "metadata": {"name": "t"}, "spec": spec | {"exchange": {"size": 5.0}}}
    assert validation.validate_training(document, None).spec.exchange.size == 5


def test_more_rounds_for_a_finished_training_lead_to_continuing_it() -> None:
    document = yaml.safe_load(FIRST.read_text())
    document["spec"]["evaluation"] = {"by": "Participants", "baselines": ["Initial", "Alone"]}
    old = started(document)
    old = old.replace(status=old.status.replace(phase="Succeeded"))
    document["spec"]["rounds"] += 1
    with pytest.raises(UsageError, match=r"^--out already .*init --from"):
        validation.validate_training(document, old)
