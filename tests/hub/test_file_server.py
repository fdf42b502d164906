"""The hub's file server gives a participant its own inputs, takes its own outputs, and no more."""

import contextlib
import os
import shutil
import signal
import socket
import ssl
import threading
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from benchmarks.harness.certificates import a_certificate
from fedtrain import contract
from fedtrain.contract import Exit, Message, Receipt, Role
from fedtrain.errors import DataError, TryAgain
from fedtrain.hub import spare_file
from fedtrain.hub.file_client import FileClient
from tests.support.served import UID, ServingHub, a_task, wait_until

pytestmark = [pytest.mark.processes, pytest.mark.real_python, pytest.mark.linux]

UPDATE, RECEIPT = contract.UPDATE_FILE, contract.RECEIPT_FILE


@pytest.fixture
def hub(tmp_path):
    claim = tmp_path / "claim"
    base = {contract.BASE_CLAIM_ENV: str(claim), contract.BASE_ENV: str(claim / "snapshot")}
    made = ServingHub(tmp_path, **base)
    made.put("global/0/1/model.safetensors", b"weights")
    yield made
    made.kill()


def ask(hub, method, path, body=None, name="north", key_of=None):
    """The status and the body of the answer to one request."""
    key = bytes.fromhex((hub.keys / (key_of or name)).read_text())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.set_psk_client_callback(lambda _: (name, key))
    with contextlib.closing(HTTPSConnection("127.0.0.1", hub.files_port, context=context)) as line:
        line.request(method, f"/{path}", body)
        response = line.getresponse()
        return response.status, response.read()


def a_receipt(task, size):
    return Receipt(
        training=UID,
        round=task.round,
        participant=task.participant,
        attempt=task.attempt,
        base="",
        digest="",
        size=size,
        samples=1,
    ).to_json()


def connect(hub, monkeypatch):
    for name in (contract.FILES_ENV, contract.FILES_KEY_ENV):
        monkeypatch.setenv(name, hub.describe_pod(a_task())[name])
    return FileClient("north")


def write_output(folder, task, size):
    folder.mkdir()
    (folder / UPDATE).write_bytes(os.urandom(size))
    (folder / RECEIPT).write_text(a_receipt(task, size))
    return [folder / UPDATE, folder / RECEIPT]


def list_stored(hub):
    files = (file for file in (hub.root / "updates").rglob("*") if file.is_file())
    return sorted(file.name for file in files if file.name != contract.HUB_FILE)


@pytest.mark.promise
def test_a_member_reads_no_update_no_masked_sum_and_nothing_of_another(hub):
    secret = [
        *(f"updates/south/1/1/{name}" for name in (UPDATE, RECEIPT)),
        f"updates/south/1/evaluation-1/{contract.COUNTS_FILE}",
        f"updates/north/1/1/{UPDATE}",
        f"global/1/gathered-1/{contract.SUM_FILE}",
    ]
    allowed = [f"updates/north/1/1/{RECEIPT}", f"global/1/gathered-1/{contract.SET_FILE}"]
    for path in secret + allowed:
        hub.put(path)
    secret += [f"updates/south/{contract.HUB_FILE}", "updates/south/1/1/", "updates/", ""]
    secret += [f"global/0/1/../../../updates/south/1/1/{UPDATE}", "base/../../keys/south"]
    secret += [f"updates/north/%2e%2e/south/1/1/{RECEIPT}"]
    assert {path: ask(hub, "GET", path)[0] for path in secret} == dict.fromkeys(secret, 404)
    assert [ask(hub, "GET", path) for path in allowed] == [(200, b"{}")] * 2


@pytest.mark.promise
@pytest.mark.parametrize(("name", "key_of"), [("south", "north"), ("../keys/north", "north")])
def test_a_key_works_only_under_its_own_name(hub, name, key_of):
    with pytest.raises((ssl.SSLError, ConnectionError)):
        ask(hub, "GET", "global/0/1/", name=name, key_of=key_of)
    assert ask(hub, "GET", "global/0/1/") == (200, b'{"model.safetensors": 7}')


@pytest.mark.promise
def test_a_member_writes_only_the_output_of_its_own_open_task(hub):
    hub.open(a_task("north"), a_task("south"), a_task("south", Role.INIT, attempt=2))
    others = ["updates/south/1/1", "updates/north/1/2", "updates/north/2/1", "global/0/2"]
    others += ["global/1/1", "updates/north/1/1/../../../south/1/1"]
    for output in others:
        assert ask(hub, "PUT", f"{output}/{UPDATE}", b"x")[0] == 409, output
    assert list_stored(hub) == []
    assert os.listdir(hub.root / "global/0") == ["1"]


@pytest.mark.promise
def test_a_member_cannot_fill_the_volume(hub):
    hub.open(task := a_task())
    for name, size in (("other.bin", 1), (UPDATE, 65 * 2**20), (RECEIPT, 2**20)):
        assert ask(hub, "PUT", f"{task.output}/{name}", bytes(size))[0] == 400, name
    assert list_stored(hub) == []
    for attempt in range(1, 5):
        hub.open(task := a_task(attempt=attempt))
        assert ask(hub, "PUT", f"{task.output}/{UPDATE}", b"x")[0] == 200
        if attempt % 2:
            assert ask(hub, "PUT", f"{task.output}/{RECEIPT}", a_receipt(task, 1))[0] == 200
    assert list_stored(hub) == [UPDATE]


def test_only_a_fitting_receipt_publishes_a_whole_output_and_only_once(hub):
    hub.open(task := a_task())
    assert ask(hub, "PUT", f"{task.output}/{UPDATE}", b"first")[0] == 200
    for receipt in (a_receipt(task, 6), a_receipt(a_task("south"), 5), "[]"):
        assert ask(hub, "PUT", f"{task.output}/{RECEIPT}", receipt)[0] == 400
    assert not (hub.root / task.output).exists()
    ask(hub, "PUT", f"{task.output}/{RECEIPT}", a_receipt(task, 5))
    ask(hub, "PUT", f"{task.output}/{UPDATE}", b"second")
    assert (hub.root / task.output / UPDATE).read_bytes() == b"first"


@pytest.mark.promise
def test_the_links_of_a_base_model_are_followed_only_within_its_claim(hub, monkeypatch, tmp_path):
    snapshot, client = tmp_path / "claim/snapshot", connect(hub, monkeypatch)
    (snapshot / "1 Pooling").mkdir(parents=True)
    (tmp_path / "claim/blob").write_text("weights")
    (snapshot / "1 Pooling/model.safetensors").symlink_to("../../blob")
    client.download("base", tmp_path / "copy")
    assert (tmp_path / "copy/1 Pooling/model.safetensors").read_text() == "weights"

    (snapshot / "config.json").symlink_to(hub.keys / "south")
    with pytest.raises(DataError, match=r"config\.json is a link"):
        client.download("base", tmp_path / "copy")
    assert ask(hub, "GET", "base/config.json")[0] == 403


@pytest.mark.promise
def test_a_server_with_a_certificate_but_without_the_key_is_not_taken_for_the_hub(
    monkeypatch, tmp_path
):
    context, requests = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    context.load_cert_chain(*a_certificate(tmp_path, "127.0.0.1"))

    def answer():
        with (
            contextlib.suppress(ssl.SSLError, ConnectionError),
            context.wrap_socket(server.accept()[0], server_side=True) as line,
        ):
            requests.append(line.recv(4096))
            line.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as server:
        (thread := threading.Thread(target=answer, daemon=True)).start()
        monkeypatch.setenv(contract.FILES_ENV, f"127.0.0.1:{server.getsockname()[1]}")
        monkeypatch.setenv(contract.FILES_KEY_ENV, "ab" * 32)
        monkeypatch.setattr(contract, "FIRST_CONTACT_SECONDS", 0)
        with pytest.raises(TryAgain, match="CERTIFICATE_VERIFY_FAILED") as failed:
            FileClient("north").wait_for_contact()
        thread.join(30)
    assert (failed.value.reason, requests) == (contract.HUB_NOT_REACHED, [])


def test_an_upload_outlasts_a_hub_that_is_killed_in_the_middle_of_it(hub, monkeypatch, tmp_path):
    hub.open(task := a_task())
    files, client = write_output(tmp_path / "out", task, 60 * 2**20), connect(hub, monkeypatch)
    (
        sender := threading.Thread(target=client.upload, args=(task.output, files), daemon=True)
    ).start()
    wait_until(lambda: list_stored(hub))
    hub.kill()
    hub.start()
    hub.open(task)
    sender.join(90)
    assert (hub.root / task.output / UPDATE).read_bytes() == files[0].read_bytes()
    assert list_stored(hub) == [RECEIPT, UPDATE]


def test_the_servers_memory_does_not_grow_with_the_file(hub, monkeypatch, tmp_path):
    def transfer(size, attempt):
        hub.put("global/0/1/model.safetensors", bytes(size))
        hub.open(task := a_task(attempt=attempt))
        client.download("global/0/1", tmp_path / "copy")
        client.upload(task.output, write_output(tmp_path / f"out-{attempt}", task, size))
        status = Path(f"/proc/{hub.server_pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) * 1024

    client = connect(hub, monkeypatch)
    small = transfer(2**20, 1)
    assert transfer(100 * 2**20, 2) < small + 10 * 2**20


def test_the_hub_ends_with_its_server(hub):
    os.kill(hub.server_pid, signal.SIGKILL)
    assert hub.process.wait(60) == Exit.TRY_AGAIN
    assert Message.decode((hub.folder / "message").read_text()).reason == "FileServerDied"


@pytest.mark.promise
def test_a_member_keeps_one_update_on_the_volume_whatever_its_attempts_send(hub):
    def send(attempt):
        task = a_task(attempt=attempt)
        status, _ = ask(hub, "PUT", f"{task.output}/{UPDATE}", b"update")
        return status == 200 and ask(hub, "PUT", f"{task.output}/{RECEIPT}", a_receipt(task, 6))[0]

    hub.open(a_task(attempt=4), first=2)
    assert [send(attempt) for attempt in (1, 5, 2, 4, 3, 2)] == [
        False,
        False,
        200,
        200,
        False,
        False,
    ]
    assert os.listdir(hub.root / "updates/north/1") == ["4"]


def test_an_earlier_update_is_not_offered_for_ever_to_a_hub_without_its_task(
    hub, tmp_path, monkeypatch
):
    hub.open()
    connect(hub, monkeypatch)
    files = write_output(tmp_path / "output", a_task(), 10)
    with pytest.raises(DataError, match="no open task"):
        FileClient("north", patience=0.2).upload(a_task().output, files)


@pytest.mark.parametrize(("left", "copied"), [(b"WEI", b"WEIghts"), (b"much too long", b"weights")])
def test_a_broken_download_continues_where_it_stopped(hub, tmp_path, monkeypatch, left, copied):
    (tmp_path / f"{contract.TEMPORARY_PREFIX}model.safetensors").write_bytes(left)
    connect(hub, monkeypatch).download("global/0/1", tmp_path)
    assert (tmp_path / "model.safetensors").read_bytes() == copied


def test_a_download_into_the_spare_keeps_none_of_its_bytes(hub, tmp_path, monkeypatch):
    """The first try breaks off, so the second must not take the spare's rest for the model's."""
    hub.put("global/1/1/model.safetensors", model := os.urandom(3 * 2**20))
    monkeypatch.setenv(contract.COPIES_ENV, str(tmp_path))
    monkeypatch.setenv(contract.ROOT_ENV, str(root := tmp_path / "copy"))
    (root / "global").mkdir(parents=True)
    (sent := root / "sent").write_bytes(bytes(2 * 2**20))
    inode = sent.stat().st_ino
    spare_file.keep(sent)

    def break_off(source, target, length):
        monkeypatch.setattr(shutil, "copyfileobj", copy)
        target.write(source.read(length))
        raise ConnectionResetError

    copy = shutil.copyfileobj
    monkeypatch.setattr(shutil, "copyfileobj", break_off)
    connect(hub, monkeypatch).download("global/1/1", root / "global/1/1")
    file = root / "global/1/1/model.safetensors"
    assert (file.read_bytes(), file.stat().st_ino) == (model, inode)
