"""A pod copies its inputs from the hub, and sends it its result, whatever happens to either."""

import json
import os
import signal
import subprocess

import pytest

from fedtrain import contract
from fedtrain.contract import Exit, Message, ModelRef, Role
from fedtrain.files import base_model
from tests.support.served import ServingHub, a_task, wait_until

pytestmark = [pytest.mark.processes, pytest.mark.real_python, pytest.mark.linux]

SCRIPT = """
import os, time
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(100_000, np.float32)}
for rnd in rounds(model):
    with open(os.path.expanduser("~/trained"), "a") as file:
        file.write(str(rnd.number))
    while os.path.exists(os.path.expanduser("~/closed")):
        time.sleep(0.02)
    model["w"] += 1
    rnd.submit(samples=1)
    open(os.path.expanduser("~/submitted"), "w").close()
"""


def finish(pod):
    try:
        output = pod.communicate(timeout=120)[0]
    finally:
        pod.kill()
    print(output)
    return pod.returncode


@pytest.fixture
def hub(tmp_path):
    made = ServingHub(tmp_path)
    yield made
    made.kill()


def initialize(hub, **variables):
    """Let north make the initial model, and open its task of round 1."""
    hub.open(init := a_task(role=Role.INIT))
    assert finish(hub.launch(init, SCRIPT, **variables)) == Exit.OK
    digest = json.loads((hub.root / init.output / contract.MANIFEST_FILE).read_text())["digest"]
    hub.open(task := a_task(model=ModelRef(path=init.output, digest=digest)))
    return task, hub.folder / "north-scratch"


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
    assert os.listdir(scratch / ".copies/pods") == []


def test_sigterm_ends_the_wait_for_the_hub_and_the_next_pod_sends_the_update(hub):
    task, scratch = initialize(hub)
    pod = finish_without_hub(hub, task, scratch)
    while "retrying" not in pod.stdout.readline():
        assert pod.poll() is None
    pod.send_signal(signal.SIGTERM)
    assert finish(pod) == Exit.TRY_AGAIN
    hub.start()
    hub.open(task)
    assert finish(hub.launch(task, SCRIPT)) == Exit.OK
    assert (hub.root / task.output / contract.UPDATE_FILE).stat().st_size > 400_000
    assert (scratch / "trained").read_text() == "1"
    assert os.listdir(scratch / ".copies/pods") == []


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


def test_a_base_model_is_copied_once_repaired_and_replaced(hub):
    def train(attempt):
        again = a_task(attempt=attempt, model=task.model)
        hub.open(again)
        assert finish(hub.launch(again, SCRIPT, **copies)) == Exit.OK
        (file,) = scratch.glob(".copies/bases/*/model.safetensors")
        return file

    copies = {contract.COPY_BASE_ENV: "1"}
    hub.put("base/hub/model.safetensors", b"base")
    task, scratch = initialize(hub, **copies)
    copy = train(1)
    assert copy.parent.name == base_model.compute_digest(hub.root / "base/hub")[-16:]
    before = copy.stat().st_mtime_ns
    assert train(2).stat().st_mtime_ns == before
    copy.write_bytes(b"bAse")
    assert train(3).read_bytes() == b"base"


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
