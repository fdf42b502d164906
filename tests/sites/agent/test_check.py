"""`fedtrain site check` on a machine, with a real agent, gateway and script."""

import json
import os
import pty
import select
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.harness.coordinator import PATHS, until
from fedoperator.protocol import filler
from fedoperator.runtime.gateway import site_status_file
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.audit import log
from fedtrain.contract import Role
from fedtrain.files import model_config
from tests.support.sites.agent import SCRIPT, agent, over, reason
from tests.support.sites.checks import NAME, list_leftovers, read_consent, run_check
from tests.support.sites.http_proxy import http_proxy
from tests.support.tiers import for_release

__all__ = ["agent"]  # fixtures

pytestmark = pytest.mark.processes

READS_DATA = SCRIPT.replace(
    '    model["w"] += 1\n',
    """    record = open(os.path.join(os.environ["DATA"], "record")).read()
    (rnd.scratch / "cache").write_text(record)
    for _ in range(3):
        model["w"] += len(record)
        rnd.step()
""",
)
NEVER_ENDS = SCRIPT.replace(
    '    model["w"] += 1\n',
    """    (rnd.scratch / "cache").write_text("Ada")
    while True:
        rnd.step()
        time.sleep(0.05)
""",
)


def write_script(agent, text):
    before = read_consent(agent).status.asked
    staged = agent.home / "train.py"
    staged.write_text(text)
    staged.replace(agent.home / "scripts" / "train.py")
    if agent.started:  # the owner confirms the digest that the agent has recorded
        until(lambda: read_consent(agent).status.asked != before, 30)


def make_data(agent) -> str:
    (agent.home / "data").mkdir()
    (agent.home / "data" / "record").write_text("Ada Lovelace")
    return f"--data={agent.home / 'data'}"


def start_check(agent) -> subprocess.Popen[bytes]:
    """Start a check of NEVER_ENDS, and wait until the script has written to its scratch."""
    until(lambda: read_consent(agent).status.asked is not None, 60)
    command = [sys.executable, "-m", "fedoperator.cli", "site", "check", NAME, f"--out={agent.out}"]
    answer = agent.home / "answer"
    answer.write_text("y\n")
    with answer.open() as stdin:
        process = subprocess.Popen(command, stdin=stdin, env={**os.environ, "PYTHONPATH": PATHS})
    agent.started.insert(0, process)
    # `glob` would fail if the agent moved its download in the middle of the search.
    until(lambda: any("cache" in names for _, _, names in os.walk(agent.out / "exchange")), 60)
    return process


@pytest.mark.real_python
@pytest.mark.promise
def test_only_filler_leaves_the_site_and_the_training_is_still_not_allowed(agent):
    coordinator = agent.coordinator
    write_script(agent, READS_DATA)
    offer = coordinator.offer("north", coordinator.model())
    with http_proxy(coordinator.listening.getsockname()[1]) as proxy:
        agent.url = proxy.url
        agent.start()
        code, said = run_check(agent, make_data(agent))
        assert (code, "has passed" in said) == (0, True)
        assert list_leftovers(agent) == []
        requests = list(proxy.passed)
        agent.stop(signal.SIGKILL)
    for text in ("the same as in the global", "3 steps", "per step", "at the peak", "/s up"):
        assert text in said
    assert "needed for two models, an update and scratch" in said

    sent = [one for one in requests if one.path == "/v1/filler"]
    assert all(one.body == filler.make(one.size) for one in sent)
    assert 0 < sum(one.size for one in sent) <= filler.MAX_TOTAL_BYTES
    others = [one for one in requests if not one.path.startswith("/v1/filler")]
    assert all(one.path.startswith("/v1/offers") and "output" not in one.path for one in others)
    assert {json.loads(one.body)["reason"] for one in others if one.body} == {"ConsentMissing"}
    assert not any("Ada" in f"{one.path} {one.headers}" for one in requests)
    assert reason(agent, offer) == "ConsentMissing"

    consent = read_consent(agent)
    assert consent.spec.to_dict() == type(consent.spec)().to_dict()
    assert consent.status.sent.updates == 0
    entries = [one for one in log.read_entries(agent.out) if one["event"] == "trial"]
    assert [one["outcome"] for one in entries] == ["Started", "Passed"]
    assert entries[0]["command"] == [*offer.trainer.command, *(offer.trainer.args or ())]
    assert entries[0]["data"] == str(agent.home / "data")


@for_release
def test_it_finds_a_missing_library_and_a_model_of_other_shapes(agent):
    agent.coordinator.offer("north", agent.coordinator.model(size=999))
    agent.start()
    code, said = run_check(agent)
    assert code == 1
    assert "SchemaMismatch: 'w' is [999] in the global model, [1000] in the script's" in said
    write_script(agent, f"import no_such_library\n{SCRIPT}")
    code, said = run_check(agent)
    assert code == 1
    assert "has failed: ScriptFailed: ModuleNotFoundError: No module named 'no_such_lib" in said
    assert list_leftovers(agent) == []


@for_release
def test_it_names_the_first_label_that_differs(agent):
    model = agent.coordinator.model()
    folder, config = agent.coordinator.root / model.path, '{"id2label": {"0": "no", "1": "yes"}}'
    (folder / "config.json").write_text(config)
    manifest = json.loads((folder / "manifest.json").read_text())
    manifest["files"] = model_config.compute_digests({"config.json": config})
    (folder / "manifest.json").write_text(json.dumps(manifest))
    files = {"config.json": '{"id2label": {"0": "yes", "1": "no"}}'}
    write_script(agent, SCRIPT.replace("evaluate=evaluate", f"files={files!r}"))
    agent.coordinator.offer("north", model)
    agent.start()
    code, said = run_check(agent)
    assert (code, "LabelsMismatch: label 0 is 'yes'" in said) == (1, True)


@for_release
def test_it_finds_too_little_disk_before_it_downloads_the_model(agent):
    model = agent.coordinator.model()
    # A sparse file, of which the site's disk could hold one copy, but not the two that it needs.
    size = int(0.7 * shutil.disk_usage(agent.out).free)
    os.truncate(agent.coordinator.root / model.path / "model.safetensors", size)
    agent.coordinator.offer("north", model)
    agent.start()
    code, said = run_check(agent)
    assert code == 1
    assert "has failed: SiteDiskFailed" in said
    assert "needed for two models" in said
    assert "downloading" not in said


@pytest.mark.real_python
@pytest.mark.promise
def test_the_first_participant_trains_a_model_of_its_own_and_shares_only_the_outcome(agent):
    coordinator = agent.coordinator
    write_script(agent, READS_DATA)
    coordinator.offer("north", None, role=Role.INIT, number=0)
    with http_proxy(coordinator.listening.getsockname()[1]) as proxy:
        agent.url = proxy.url
        agent.start()
        for data, outcome in (f"--data={agent.home}", "Failed"), (make_data(agent), "Passed"):
            code, said = run_check(agent, data, "--share")
            assert code == (outcome == "Failed")
            assert "not compared, because there is no global model yet" in said

            def is_recorded(outcome=outcome) -> bool:
                status = site_status_file.read(RunDir(coordinator.out)).get("north")
                training = status and status.find_training(coordinator.uid)
                return bool(training and training.check == outcome)

            until(is_recorded)
        agent.stop(signal.SIGKILL)
    shared = [json.loads(one.body) for one in proxy.passed if one.path.endswith("/check")]
    assert shared == [{"passed": False}, {"passed": True}]
    assert not (coordinator.root / "global").exists()


@for_release
def test_the_question_stays_open_and_the_real_task_trains_again(agent):
    coordinator, (screen, keyboard) = agent.coordinator, pty.openpty()
    counted = SCRIPT.replace('["w"] += 1', '["w"] += 1; open("runs", "a").write("x")')
    write_script(agent, counted)
    offer = coordinator.offer("north", coordinator.model())
    agent.start(terminal=keyboard)
    shown = bytearray()

    def shows(text: bytes) -> bool:
        if select.select([screen], [], [], 0)[0]:
            shown.extend(os.read(screen, 65536))
        return text in shown

    try:
        until(lambda: shows(b"Allow? [y/N]"), 60)
        assert run_check(agent)[0] == 0
        os.write(screen, b"y\n")
        assert over(agent, offer).state == "Succeeded"
        until(lambda: shows(b"has passed"))
    finally:
        os.close(screen)
        os.close(keyboard)
    assert shown.count(b"Allow? [y/N]") == 1
    assert (agent.home / "scripts" / "runs").read_text() == "xx"
    receipt = json.loads((coordinator.root / offer.task.output / "receipt.json").read_text())
    assert (receipt["training"], receipt["attempt"]) == (coordinator.uid, 1)


@for_release
def test_a_check_outlives_its_offer_and_passes_at_the_time_limit(agent):
    write_script(agent, NEVER_ENDS)
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start()

    def withdraw() -> None:
        until(lambda: any(agent.out.glob("exchange/*/scratch")), 60)
        agent.coordinator.withdraw(offer)

    with ThreadPoolExecutor() as pool:
        withdrawn = pool.submit(withdraw)
        code, said = run_check(agent, "--time-limit=8s")
        withdrawn.result()
    assert code == 0
    assert "the same as in the global model" in said
    assert "stopped at the time limit" in said
    assert "per step" in said
    assert (agent.processes, list_leftovers(agent)) == ([], [])
    later = run_check(agent, "--time-limit=8s")
    assert later[0] == 0
    assert "not compared, because the coordinator withdrew" in later[1]


@for_release
def test_a_script_without_a_step_within_the_limit_neither_passes_nor_is_reported(agent):
    agent.coordinator.offer("north", agent.coordinator.model())
    agent.start(SLEEP="600")
    code, said = run_check(agent, "--time-limit=1s", "--share")
    assert code == 1
    assert "has stopped: TimeLimit" in said
    assert "not told the outcome" in said
    assert run_check(agent, answer="n")[1].endswith("was not tried")
    assert read_consent(agent).spec.refuse is None


@pytest.mark.real_python
@pytest.mark.promise
@pytest.mark.parametrize(
    "event", ["refusal", *(pytest.param(one, marks=for_release) for one in ("interrupt", "crash"))]
)
@pytest.mark.linux
def test_an_interrupted_check_leaves_nothing(agent, event):
    write_script(agent, NEVER_ENDS)
    agent.coordinator.offer("north", agent.coordinator.model())
    agent.start()
    check = start_check(agent)
    if event == "interrupt":
        check.send_signal(signal.SIGHUP)
    elif event == "refusal":
        command = [sys.executable, "-m", "fedoperator.cli", "consent", NAME, "--refuse"]
        subprocess.run([*command, f"--out={agent.out}"], check=True, timeout=60)
    else:
        agent.stop(signal.SIGKILL)
    assert check.wait(60) == (130 if event == "interrupt" else 1)
    assert read_consent(agent).spec.check is None
    if event == "crash":
        assert list_leftovers(agent)
        assert "no agent is running" in run_check(agent)[1]
        agent.start()
    until(lambda: not agent.processes and not list_leftovers(agent), 60)


@for_release
def test_a_gateway_without_the_new_routes_costs_only_the_line_and_the_sharing(agent):
    agent.coordinator.offer("north", agent.coordinator.model())
    port = agent.coordinator.listening.getsockname()[1]
    with http_proxy(port, lambda one: None if "/offers" in one.path else 404) as proxy:
        agent.url = proxy.url
        agent.start()
        code, said = run_check(agent, "--share")
        agent.stop(signal.SIGKILL)
    assert code == 0
    assert "Line not measured" in said
    assert "has not confirmed the outcome" in said


def test_the_gateway_bounds_filler_and_takes_outcomes_only_from_participants(coordinator, north):
    most = filler.MAX_REQUEST_BYTES
    assert coordinator.ask(north, "GET", f"filler?bytes={most + 1}").status == 400
    assert coordinator.ask(north, "POST", "filler", body=bytes(most + 1)).status == 413
    path = f"trainings/{coordinator.uid}/check"
    assert coordinator.ask(north, "POST", path, body=b'{"passed": "yes"}').status == 400
    assert coordinator.ask(north, "POST", path, body=b'{"passed": true}').status == 410
