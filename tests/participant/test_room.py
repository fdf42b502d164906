"""A round begins only if its update can be saved, so that no budget pays for a lost one."""

import shutil
import subprocess

import pytest

from fedtrain import contract
from fedtrain.checkpoint.round_state import RoundState
from fedtrain.contract import Exit, Message
from fedtrain.errors import ExchangeError
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.hub import spare_file
from fedtrain.participant.room import check_room, measure_residual
from tests.support.served import SCRIPT, ServingHub, a_task, finish, initialize

MODEL = Schema.from_specs([TensorSpec(name="w", dtype="F32", shape=(1000,), kind="parameter")])


@pytest.mark.parametrize(
    ("total", "free", "outdated", "fits"),
    [
        (10**6, 8000, 0, True),
        (10**6, 7999, 0, False),
        (10**6, 4000, 4000, True),  # it overwrites the residual of an outdated state
        (0, 0, 0, True),
    ],
)
def test_the_update_and_a_new_residual_must_fit(tmp_path, monkeypatch, total, free, outdated, fits):
    usage = shutil.disk_usage(tmp_path)._replace(total=total, free=free)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    state = RoundState(folder=tmp_path, task=a_task(round=3), accepted=(2, 1), persistent=True)
    for name, size in (("1-1", outdated), ("2-1", 4000)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "residual.safetensors").write_bytes(bytes(size))
    growth = measure_residual(state, MODEL)
    if fits:
        check_room(tmp_path / "updates/1", MODEL, state, growth)
    else:
        with pytest.raises(ExchangeError, match="8,000 bytes"):
            check_room(tmp_path / "updates/1", MODEL, state, growth)


@pytest.mark.parametrize("spare", [0, 10**6])
def test_a_copy_holds_exactly_the_updates_room_during_the_round(tmp_path, monkeypatch, spare):
    monkeypatch.setenv(contract.COPIES_ENV, str(tmp_path))
    monkeypatch.setenv(contract.ROOT_ENV, str(tmp_path))
    (tmp_path / "global").mkdir()
    if spare:
        (tmp_path / "sent").write_bytes(bytes(spare))
        spare_file.keep(tmp_path / "sent")
    check_room(tmp_path / "updates/1", MODEL, None, 0)
    assert 4000 <= spare_file.measure() <= 2**16


@pytest.mark.promise
@pytest.mark.system
@pytest.mark.real_python
def test_a_pod_without_room_for_its_update_fails_before_the_script_gets_its_round(tmp_path):
    (small := tmp_path / "small").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=600k", "tmpfs", small], check=True)
    hub = ServingHub(tmp_path)
    try:
        task, scratch = initialize(hub)
        copies = {contract.COPIES_ENV: str(small)}
        assert finish(hub.launch(task, SCRIPT, **copies)) == Exit.EXCHANGE
        assert Message.decode((scratch / "message").read_text()).reason == "ExchangeFull"
        assert not (scratch / "trained").exists()
        subprocess.run(["mount", "-o", "remount,size=1m", small], check=True)
        assert finish(hub.launch(task, SCRIPT, **copies)) == Exit.OK
    finally:
        hub.kill()
        subprocess.run(["umount", "--lazy", small], check=True)
