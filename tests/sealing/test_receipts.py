"""What a sealed round shows beside the sum, and what a script may put into a sealed update."""

from dataclasses import replace

import numpy as np
import pytest

from benchmarks.harness.sealed_federation import updates
from fedoperator.api.strategy import StrategySpec
from fedtrain import rounds
from fedtrain.contract import (
    IDENTITY_ENV,
    MESSAGE_ENV,
    RECEIPT_FILE,
    ROOT_ENV,
    SCHEMA_FILE,
    SET_FILE,
    TASK_ENV,
    Receipt,
    Role,
    encode_task,
    update_folder,
)
from fedtrain.errors import DataError
from fedtrain.files.schema import Schema
from fedtrain.participant import seeds
from fedtrain.sealing.summed_updates import UpdateSet

pytestmark = pytest.mark.promise

NAMES, SHAPES = ["north", "south", "west"], {"w": (8,)}


def run_script(one, name, attempt=1):
    """Run a script as the participant `name`; return its `rnd.seed` and its receipt."""
    usual = {"model": one.model, "roster": one.roster.fingerprint, "sealing": one.sealing}
    task = one.task(Role.TRAIN, name, 1, attempt, update_folder(name, 1, attempt), **usual)
    one.patch.setenv(TASK_ENV, encode_task(task))
    one.patch.setenv(ROOT_ENV, str(one.root))
    one.patch.setenv(MESSAGE_ENV, str(one.folder / "message.json"))
    one.patch.setenv(IDENTITY_ENV, str(one.folder / "identities" / name))
    model = one.arrays()
    for rnd in rounds(model):
        model["w"] += np.float32(0.1)
        seed = rnd.seed
        rnd.submit(samples=317, metrics={"loss": 0.25})
    return seed, Receipt.from_json((one.root / task.output / RECEIPT_FILE).read_text())


def test_metrics_and_sample_counts_are_not_sealed(federation):
    one = federation(NAMES, SHAPES, holders=2)
    for name in NAMES:
        _, receipt = run_script(one, name)
        assert (receipt.samples, receipt.metrics) == (317, {"loss": 0.25})
    one.gather(NAMES)
    found = UpdateSet.from_json((one.root / "global/1/gathered-1" / SET_FILE).read_text())
    assert [member.samples for member in found.members] == [317] * 3


@pytest.mark.thorough
def test_with_a_budget_a_sealed_receipt_has_neither_metrics_nor_time(federation, tmp_path):
    from tests.support.participant.exchange import Exchange, Federation
    from tests.support.privacy.hospital import Hospital

    one = federation(NAMES, SHAPES, holders=2)
    exchange = Exchange(tmp_path)
    hospital = Hospital(Federation(exchange, tmp_path, one.patch))
    one.patch.setenv(IDENTITY_ENV, str(one.folder / "identities/north"))
    try:
        receipt = hospital.train(changes={"roster": one.roster.fingerprint, "sealing": one.sealing})
    finally:
        exchange.stop()
    assert receipt["seeds"].keys() == {"north", "south"}
    assert (receipt["metrics"], receipt["seconds"]) == ({}, 0)
    assert receipt["epsilon"] > 0


def test_a_scripts_seed_is_secret_and_every_attempt_has_new_masks(federation):
    one = federation(NAMES, SHAPES, holders=2)
    (seed, first), (again, second) = (run_script(one, "west", attempt) for attempt in (1, 2))
    assert seed == again != seeds.derive(0, 1, "west")
    assert first.digest != second.digest
    other_key = federation(NAMES, SHAPES, holders=2, folder="other")
    assert run_script(other_key, "west")[0] != seed


def test_a_buffer_cannot_be_sealed(federation):
    one = federation(NAMES, SHAPES, holders=2)
    path = one.root / one.model.path / SCHEMA_FILE
    (spec,) = Schema.from_json(path.read_text()).tensors
    path.write_text(Schema.from_specs([replace(spec, kind="buffer")]).to_json())
    with pytest.raises(DataError) as refused:
        one.train("west", updates(NAMES, SHAPES)["west"])
    assert refused.value.reason == "NotSealable"


def test_a_receipt_can_name_the_widest_bound_that_a_training_may_have():
    bound = StrategySpec.model_validate({"normBound": 1e15}).norm_bound
    about = {"training": "uid", "round": 1, "participant": "north", "attempt": 1, "base": None}
    receipt = Receipt(**about, digest=None, size=0, samples=1, bound=bound)
    assert Receipt.from_json(receipt.to_json()) == receipt
