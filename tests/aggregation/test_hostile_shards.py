"""If one of the aggregator's processes (shards) refuses an update, all shards leave this update
out.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from fedtrain.contract import MANIFEST_FILE
from fedtrain.files.manifest import Manifest
from tests.support.aggregation.hostile.processes import aggregated
from tests.support.aggregation.hostile.rounds import Attack, published
from tests.support.aggregation.hostile.values import VALUES
from tests.support.tiers import some

pytestmark = [pytest.mark.processes, pytest.mark.release]

STRATEGIES = ({"name": "FedAdam"}, {"name": "Median"}, {"name": "Bulyan"})


def sharded(attack: Attack, **said: Any) -> Manifest:
    task = attack.federation.task(shards=2, **said)
    ended = aggregated(attack.federation, task, (0, 0))
    assert [one.code for one in ended] == [0, 0], [one.output for one in ended]
    folder = attack.federation.root / task.output
    return Manifest.from_json((folder / MANIFEST_FILE).read_text())


@pytest.mark.parametrize("strategy", some(STRATEGIES, of=3, ids=lambda one: one["name"]))
def test_two_shards_give_the_same_refusals_and_the_same_bytes_as_one_process(
    tmp_path: Path, strategy: Mapping[str, Any]
) -> None:
    attack = Attack.of(VALUES, tmp_path / "attacked")
    found = sharded(attack, strategy=strategy)
    honest = Attack.of((), tmp_path / "honest")
    without = sharded(honest, strategy=strategy)
    assert published(attack.federation.root, 1) == published(honest.federation.root, 1)
    assert found.digest == without.digest
    reasons = {entry.participant: entry.reason for entry in found.rejected}
    assert reasons.keys() == attack.cases.keys()
    assert all(reasons[name] in case.reasons for name, case in attack.cases.items())
    alone = Attack.of(VALUES, tmp_path / "alone")
    alone.aggregate(strategy=strategy)
    assert alone.federation.manifest().digest == found.digest
    assert alone.federation.manifest().rejected == found.rejected
