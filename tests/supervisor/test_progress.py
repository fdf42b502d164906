"""The launcher publishes how far its command is, as far as the gate allows."""

import json
import socket
import urllib.request
from dataclasses import replace

import pytest

from benchmarks.harness.gateway_process import until
from fedoperator.runtime.local_commands import free_port
from fedtrain import contract
from fedtrain.contract import PROGRESS_ENV, ProgressRecord, Role, Stage, progress_file
from fedtrain.supervisor import progress

SCRIPT = """\
import os, time
import numpy as np
from fedtrain import rounds
from fedtrain.supervisor import progress

progress.WRITE_INTERVAL = 0
for rnd in rounds({"w": np.zeros(3, np.float32)}):
    for step in range(1, 6):
        time.sleep(0.01)
        rnd.report(step, 20, loss=np.float32(step), tokens=100)
        rnd.step()
    print("halfway", flush=True)
    while not os.path.exists("go"):
        time.sleep(0.02)
    rnd.submit(samples=7)
"""

TABLE_SCRIPT = """\
import os, sys, time
from fedtrain.contract import Stage
from fedtrain.supervisor.progress import tracker
from fedtrain.supervisor.task_reader import read_task

table = sys.argv[1:]
tracker.begin(read_task(), 0)
tracker.enter(Stage.TRAINING)
tracker.report(len(table), 2 * len(table), loss=sum(map(float, table)), records=len(table))
time.sleep(60)
"""


def ask(port):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}/progress", timeout=10) as answer:
        return ProgressRecord.from_json(answer.read())


@pytest.mark.processes
@pytest.mark.parametrize(("sealing", "loss"), [(None, 3.0), ({"parties": 2}, None)])
def test_the_port_serves_what_the_script_reports(exchange, sealing, loss):
    exchange.publish_initial(SCRIPT)
    port = free_port()
    task = exchange.train(sealing=sealing)
    running = exchange.start(SCRIPT, task, env={PROGRESS_ENV: str(port)})
    running.wait_for("halfway")
    with socket.create_connection(("127.0.0.1", port)):  # a silent caller holds nobody up for long
        record = ask(port)
    assert (record.task, record.stage) == ("train/1/north/1", Stage.TRAINING)
    assert (record.step, record.total, record.loss, record.unit) == (5, 20, loss, "Tokens")
    assert record.speed > 0
    assert record.seconds_idle > 0


@pytest.mark.processes
def test_a_task_does_not_need_its_port_or_its_folder(exchange, numpy_script, tmp_path):
    exchange.publish_initial(numpy_script)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        ended = exchange.run(numpy_script, exchange.train(), env={PROGRESS_ENV: port})
    assert (ended.code, "no progress is shown" in ended.log) == (0, True)
    missing = {PROGRESS_ENV: str(tmp_path / "missing")}
    assert exchange.run(numpy_script, exchange.train(attempt=2), env=missing).code == 0


@pytest.mark.promise
@pytest.mark.processes
@pytest.mark.parametrize("role", [role for role in Role if role.traits.runs_script])
def test_with_a_budget_tables_that_differ_in_one_person_give_the_same_record(
    exchange, tmp_path, role
):
    task = replace(exchange.train(budget={"epsilon": 3.0, "delta": 1e-5, "rounds": 3}), role=role)
    task = replace(task, round=60, shared_noise={"rate": 0.1})

    def start(table, target):
        home = tmp_path / f"{len(table)}-{target}"
        home.mkdir()
        env = {contract.SCRATCH_ENV: str(home), PROGRESS_ENV: str(target or home)}
        env |= {} if target else {contract.LEDGER_ENV: str(home / "ledger")}
        exchange.start(TABLE_SCRIPT, task, arguments=table, env=env)
        return home

    tables, ports = (["1", "2"], ["1", "2", "4"]), (free_port(), free_port())
    for table, port in zip(tables, ports, strict=True):
        start(table, port)
    homes = [start(table, None) for table in tables]

    def read_own(home):
        path = home / progress_file(role, for_owner=True)
        return json.loads(path.read_text()) if path.exists() else {}

    until(lambda: all("step" in read_own(home) for home in homes))
    assert [(read_own(home)["step"], read_own(home)["loss"]) for home in homes] == [(2, 3), (3, 7)]
    assert read_own(homes[0])["task"] == contract.task_id(task)
    shared = [(home / progress_file(role)).read_text() for home in homes]
    bare = ProgressRecord(uid=task.uid, task=contract.task_id(task)).to_json()
    assert shared + [ask(port).to_json() for port in ports] == [bare] * 4


class Clocked:
    """A tracker whose clock moves only when the test says so."""

    def __init__(self, exchange, tmp_path, monkeypatch):
        self.now, self.prefix, self.task = 1000.0, tmp_path / "outcome", exchange.train()
        monkeypatch.setenv(contract.OUTCOME_ENV, str(self.prefix))
        monkeypatch.setattr(progress, "time", self)
        self.tracker = progress.Tracker()
        self.tracker.begin(self.task, 0)
        self.tracker.enter(Stage.TRAINING)

    def monotonic(self):
        return self.now

    def train(self, steps, total, seconds, **figures):
        for step in steps:
            self.now += seconds
            self.tracker.report(step, total, **figures)

    def read(self):
        return progress.read_progress(self.prefix, self.task)[1]


@pytest.fixture
def clocked(exchange, tmp_path, monkeypatch):
    return Clocked(exchange, tmp_path, monkeypatch)


def test_the_time_left_does_not_count_the_warming_up(clocked):
    clocked.train([1], 100, 60, records=8)
    assert (clocked.read().step, clocked.read().seconds_left) == (1, None)
    clocked.train(range(2, 51), 100, 2, records=8)
    clocked.now += 7
    record = clocked.read()
    assert (record.speed, record.unit) == (4, "Records")
    assert (record.seconds_left, record.seconds_idle) == (93, 7)


def test_the_time_left_follows_a_change_of_speed(clocked):
    clocked.train(range(1, 501), 1000, 1)
    clocked.train(range(501, 601), 1000, 4)
    assert (clocked.read().seconds_left, clocked.read().unit) == (1600, "Steps")


def test_the_rounds_of_the_baseline_alone_count_as_one(clocked):
    clocked.tracker.set_lap(2, 5)
    clocked.train(range(1, 5), 10, 1)
    record = clocked.read()
    assert (record.step, record.total, record.seconds_left) == (24, 50, 26)


def test_steps_alone_are_counted_without_a_total(clocked):
    for step in range(1, 4):
        clocked.now += 2
        clocked.tracker.count_step(step)
    record = clocked.read()
    assert (record.step, record.total, record.speed, record.seconds_left) == (3, None, 0.5, None)


def test_training_continues_from_its_step_after_reading_data(clocked):
    clocked.train(range(1, 4), 10, 1)
    with clocked.tracker.interrupt(Stage.READING):
        assert (clocked.read().stage, clocked.read().step) == (Stage.READING, None)
    assert (clocked.read().stage, clocked.read().step) == (Stage.TRAINING, 3)


def test_a_loss_that_is_no_number_ends_only_the_progress(clocked, capsys):
    clocked.train(range(1, 4), 10, 1, loss="Ann Lee")
    said = "".join(capsys.readouterr())
    assert (said.count("no more progress"), "Ann" in said) == (1, False)
    assert clocked.read().step is None
