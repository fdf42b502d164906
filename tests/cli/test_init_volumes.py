"""`fedtrain init` writes volumes that have room for its base model on a cluster."""

import json
from pathlib import Path

import pytest

from benchmarks.gpu_memory.rows import LLAMA_8B
from fedoperator.api.field_types import parse_quantity
from fedoperator.cli import main
from fedoperator.cli.commands.apply.new_claims import Storage
from fedoperator.cli.commands.plan import model_size
from fedoperator.forecast import site_costs
from fedoperator.forecast.model_shape import read_shape
from fedoperator.local import validation
from fedoperator.resources import shared_objects
from fedtrain.files import hub_download
from tests.support.init_command import _in_empty_folder, init, read_spec, save_model
from tests.support.init_projects import read_manifest, write_table

__all__ = ["_in_empty_folder", "init"]  # fixtures

ROWS = [{"prompt": f"Question {n}", "completion": f"Answer {n}", "who": n} for n in range(90)]


@pytest.fixture
def large(monkeypatch):
    """The flag for a model on the Hub whose files have 15 GiB."""

    def fetch(_, folder):
        save_model(folder=folder, **LLAMA_8B)
        return folder

    monkeypatch.setattr(hub_download, "fetch_without_weights", fetch)
    return "--model=org/large"


def test_without_a_budget_each_member_has_scratch_and_an_unknown_size_is_the_usual_one(init):
    init(write_table(ROWS))
    spec = read_spec()
    for one in spec["participants"]:
        assert one["scratch"] == {"claimName": f"{one['name']}-scratch"}
    assert spec["exchange"]["size"] == "10Gi"


@pytest.mark.parametrize("flags", [(), ("--epsilon=3", "--person=who")])
def test_the_exchange_and_a_new_scratch_claim_fit_a_large_base_model(init, large, flags):
    init(write_table(ROWS), large, *flags)
    Path("config.json").write_text(json.dumps(LLAMA_8B))
    assert main.main(["plan", "federation.yaml", "--model=config.json"]) == 0
    training = validation.validate_training(read_manifest("."), None)
    assert 15 * 2**30 < parse_quantity(training.spec.exchange.size) < 30 * 2**30
    exchange = shared_objects.build_exchange_claim(training)
    storage = Storage(exchange=exchange, storage_class=None, access_mode=None, sizes={})
    size = storage.build_scratch("scratch", {})["spec"]["resources"]["requests"]["storage"]
    shape = read_shape(LLAMA_8B)
    model = model_size.derive(training.spec, shape)
    needed = site_costs.estimate_site(training.spec, model, shape, None).scratch
    assert 14 * 2**30 < needed < parse_quantity(size)


def test_a_base_model_in_a_folder_takes_no_room_on_the_exchange(init):
    init(write_table(ROWS), save_model(**LLAMA_8B))
    assert read_spec()["exchange"]["size"] == "10Gi"


@pytest.mark.parametrize(("size", "is_kept"), [("10Gi", False), ("100Gi", True)])
def test_a_second_project_gets_scratch_and_its_size_only_grows(init, large, size, is_kept):
    init(write_table(ROWS), large, "--out=first")
    first = read_manifest("first")
    fitting, first["spec"]["exchange"]["size"] = first["spec"]["exchange"]["size"], size
    for one in first["spec"]["participants"]:
        del one["scratch"]
    Path("first/federation.yaml").write_text(json.dumps(first))
    init("tickets.csv", "--from=first")
    assert read_spec()["exchange"]["size"] == (size if is_kept else fitting)
    assert all("scratch" in one for one in read_spec()["participants"])
