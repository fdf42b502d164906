"""A pod copies its inputs from the hub, and sends it its result, whatever happens to either."""

import os
import signal
import subprocess
from dataclasses import replace

import pytest

from fedtrain import contract
from fedtrain.contract import Exit, Message, Role
from fedtrain.files import base_model
from tests.support.served import SCRIPT, ServingHub, a_task, finish, initialize, wait_until

pytestmark = [pytest.mark.processes, pytest.mark.real_python, pytest.mark.linux]


@pytest.fixture
def hub(tmp_path):
    made = ServingHub(tmp_path)
    yield made
    made.kill()


def finish_without_hub(hub, task, scratch, **variables):
    """A pod that has published its update in its own copy after the hub was lost."""
    (scratch / "closed").touch()
    pod = hub.launch(task, SCRIPT, **variables)
    wait_until((scratch / "trained").exists)
    hub.kill()
    (scratch / "closed").unlink()
    wait_until((scratch / "submitted").exists)
    return pod


def test_a_job_that_is_made_again_does_not_train_again(hub):
    task, scratch = initialize(hub)
    for _ in range(2):
        assert finish(hub.launch(task, SCRIPT)) == Exit.OK
        assert Message.decode((scratch / "message").read_text()).result["samples"] == 1
    assert (scratch / "trained").read_text() == "1"
    assert (scratch / contract.COPIED_FILE).exists()
    assert len(os.listdir(scratch / ".copies/pods")) == 1
    assert not list(scratch.glob(".copies/**/*.safetensors"))


def leave_unsent_update(hub):
    """Stop a pod that waits for the hub. Return the next attempt's task, and the scratch folder."""
    task, scratch = initialize(hub)
    (data := hub.folder / "data/notes").mkdir(parents=True)
    for name in ("a", "b"):
        (data / name).write_text("one\ntwo\n")
    (linked := hub.folder / "elsewhere").mkdir()
    (linked / "c").write_text("one\ntwo\n")
    (data / "linked").symlink_to(linked)
    (data / "loop").symlink_to(data)
    pod = finish_without_hub(hub, task, scratch, FEDTRAIN_DATA=str(data.parent))
    while "retrying" not in pod.stdout.readline():
        assert pod.poll() is None
    pod.send_signal(signal.SIGTERM)
    assert finish(pod) == Exit.TRY_AGAIN
    hub.start()
    return a_task(attempt=2, model=task.model), scratch


def deliver(hub, task, first=1, **variables):
    """Run the next pod, and return the attempt that it reports if that is an earlier one."""
    hub.open(task, first=first)
    variables = {"FEDTRAIN_DATA": str(hub.folder / "data"), **variables}
    assert finish(hub.launch(task, SCRIPT, **variables)) == Exit.OK
    return Message.decode((hub.folder / "north-scratch/message").read_text()).result.get("attempt")


@pytest.mark.promise
def test_the_next_pods_deliver_a_finished_update_until_the_round_rejects_it(hub):
    task, scratch = leave_unsent_update(hub)
    assert deliver(hub, task) == 1
    assert (hub.root / "updates/north/1/1" / contract.UPDATE_FILE).stat().st_size > 400_000
    assert deliver(hub, a_task(attempt=3, model=task.model, deadline=7200)) == 1
    assert (scratch / "trained").read_text() == "1"
    assert not list(scratch.glob(".copies/**/*.safetensors"))
    assert deliver(hub, a_task(attempt=4, model=task.model), first=2) is None
    assert (scratch / "trained").read_text() == "11"
    assert os.listdir(hub.root / "updates/north/1") == ["4"]


def erase_record(folder):
    """Only the size tells, because some tools keep a file's time."""
    before = (file := folder / "data/notes/a").stat()
    file.write_text("one\n")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))


def damage_update(folder):
    (file,) = folder.glob(f"north-scratch/.copies/**/{contract.UPDATE_FILE}")
    file.write_bytes(file.read_bytes()[:-4096] + bytes(4096))


CHANGES = {
    "erased record": erase_record,
    "erased file": lambda folder: (folder / "data/notes/a").unlink(),
    "corrected record": lambda folder: (folder / "data/notes/b").write_text("one\nsix\n"),
    "behind a link": lambda folder: (folder / "elsewhere/c").write_text("one\n"),
    "damaged update": damage_update,
    "other spec": {contract.SPEC_HASH_ENV: "fedcba9876543210"},
    "other parameters": None,
}


@pytest.mark.promise
@pytest.mark.parametrize("change", CHANGES)
def test_a_pod_trains_again_unless_it_would_have_made_the_same_update(hub, change):
    task, scratch = leave_unsent_update(hub)
    variables = {}
    if callable(CHANGES[change]):
        CHANGES[change](hub.folder)
    elif change == "other spec":
        variables = CHANGES[change]
    else:
        task = replace(task, parameters={"rate": 2})
    assert deliver(hub, task, **variables) is None
    assert (scratch / "trained").read_text() == "11"
    assert os.listdir(hub.root / "updates/north/1") == ["2"]
    assert not list(scratch.glob(".copies/**/*.safetensors"))


def test_a_resident_script_gets_past_submit_and_reports_only_what_the_hub_has(hub):
    task, scratch = initialize(hub)
    resident = {contract.HUB_ENV: f"127.0.0.1:{hub.port}", contract.CARRIER_ENV: "job"}
    pod = finish_without_hub(hub, task, scratch, **resident)
    hub.start()
    assert hub.operator.heard("train/1/north/1")["reports"]["train/1/north/1"]["state"] == "Ready"
    hub.open(task)
    assert hub.operator.heard("Succeeded") is not None
    assert (hub.root / task.output / contract.UPDATE_FILE).exists()
    hub.open(over=True)
    assert finish(pod) == Exit.OK
    assert (scratch / "trained").read_text() == "1"


def test_a_base_model_is_copied_once_and_repaired(hub):
    def train(attempt):
        again = a_task(attempt=attempt, model=task.model)
        hub.open(again, first=attempt)
        assert finish(hub.launch(again, SCRIPT, **copies)) == Exit.OK
        (file,) = scratch.glob(".copies/bases/*/model.safetensors")
        return file

    copies = {contract.COPY_BASE_ENV: "1"}
    hub.put("base/hub/model.safetensors", b"base")
    task, scratch = initialize(hub, **copies, FEDTRAIN_COPIES=str(hub.folder / "own"))
    copy = train(1)
    assert copy.parent.name == base_model.compute_digest(hub.root / "base/hub")[-16:]
    before = copy.stat().st_mtime_ns
    assert train(2).stat().st_mtime_ns == before
    copy.write_bytes(b"bAse")
    assert train(3).read_bytes() == b"base"


@pytest.mark.system
@pytest.mark.parametrize(("room", "stays"), [("2g", True), ("100m", False)])
def test_another_trainings_base_model_stays_while_there_is_room(hub, room, stays):
    copies = {contract.COPY_BASE_ENV: "1"}
    hub.put("base/hub/model.safetensors", b"base")
    task, _ = initialize(hub, **copies)
    (home := hub.folder / "copies").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={room}", "tmpfs", home], check=True)
    try:
        (other := home / "bases/other").mkdir(parents=True)
        assert finish(hub.launch(task, SCRIPT, **copies, FEDTRAIN_COPIES=str(home))) == Exit.OK
        assert other.exists() == stays
    finally:
        subprocess.run(["umount", "--lazy", home], check=True)


def test_a_model_that_the_hub_lacks_fails_the_task_as_on_a_mounted_volume(hub):
    assert finish(hub.launch(a_task(), SCRIPT)) == Exit.TRY_AGAIN
    message = Message.decode((hub.folder / "north-scratch/message").read_text())
    assert message.reason == "BaseUnreadable"


@pytest.mark.system
@pytest.mark.promise
def test_an_initial_model_cannot_fill_the_volume(tmp_path):
    (volume := tmp_path / "exchange").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=600k", "tmpfs", volume], check=True)
    try:
        hub = ServingHub(tmp_path)
        hub.open(task := a_task(role=Role.INIT))
        code = finish(hub.launch(task, SCRIPT))
        hub.kill()
        message = Message.decode((hub.folder / "north-scratch/message").read_text())
        assert (code, message.reason) == (Exit.DATA, "FileRefused")
        assert not list(volume.rglob(contract.MODEL_FILE))
    finally:
        subprocess.run(["umount", "--lazy", volume], check=True)


@pytest.mark.system
def test_a_full_volume_ends_the_hub_and_loses_no_update(tmp_path):
    (volume := tmp_path / "exchange").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=900k", "tmpfs", volume], check=True)
    try:
        hub = ServingHub(tmp_path)
        task, scratch = initialize(hub)
        hub.put("another-training", bytes(300_000))
        pod = hub.launch(task, SCRIPT)
        assert hub.process.wait(90) == Exit.EXCHANGE
        hub.kill()
        with pytest.raises(AssertionError, match="ExchangeFull"):
            hub.start()
        subprocess.run(["mount", "-o", "remount,size=2m", volume], check=True)
        hub.start()
        hub.open(task)
        assert finish(pod) == Exit.OK
        assert (scratch / "trained").read_text() == "1"
        hub.kill()
    finally:
        subprocess.run(["umount", "--lazy", volume], check=True)
