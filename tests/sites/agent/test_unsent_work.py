"""Unsent work belongs to the data and settings that made it."""

import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from blake3 import blake3
from safetensors.numpy import load_file

from benchmarks.harness.coordinator import PATHS, until
from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.trainer import TrainerFields
from fedoperator.owner import answer
from fedoperator.owner.folder_site import FolderSite
from fedoperator.protocol.listing import OfferedTask
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import state, steps, unsent_guard
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.agent.ledger import copies
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.unsent import leftovers, origins
from fedoperator.sites.records import storage
from fedoperator.sites.records.audit import decisions, log, uploads
from fedoperator.sites.records.consent import specs, yaml_file
from fedtrain import contract
from tests.support.sites import owner_page
from tests.support.sites.agent import SCRIPT, Agent, agent, over
from tests.support.sites.agent_storage import training
from tests.support.sites.history_player import run_command
from tests.support.sites.http_proxy import http_proxy
from tests.support.sites.offers import NOW

__all__ = ["agent"]  # a fixture
pytestmark = pytest.mark.promise

OFFER, NAME = training(2), "digits.north"
WORKER = origins.Worker.from_offer(OFFER)
HOME = Path(contract.training_folder("digits", WORKER.uid), "north")
UNSENT = {"midround/2-a/5/x", "optimizer/1-1/x", "state/1-1/residual.safetensors", "alone-3/x"}
KEPT = {"state/1-1/state.json", "state/1-1/control.safetensors", "scratch/x"}


def create(folder: Path, names: set[str]) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()


def list_files(folder: Path) -> set[str]:
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()}


class Site:
    """The files of a site whose task has ended, but has not been sent."""

    offer = OFFER

    def __init__(self, root: Path, *, is_released: bool = False) -> None:
        self.folder, self.file = RunDir(root), root / "consents" / f"{NAME}.yaml"
        self.restart()
        self.consents.check(self.offer, NOW)
        self.consents.allow(self.offer)
        assert is_released or self.is_admitted()
        self.home = self.folder.scratch("north") / HOME
        self.outputs = storage.output_folder(self.folder, OFFER).parent
        with self.agent.recorder.record_task(OFFER, self.consents.read(NAME)):
            create(self.home, UNSENT | KEPT)
            create(self.outputs, {"1/x", "evaluation-1/x", "opening-1/x"})

    def restart(self) -> None:
        self.consents = FileConsentStore(self.file.parent)
        self.agent = state.Agent(
            folder=self.folder,
            runner=Mock(statuses=dict, drain=lambda _: True),
            client=Mock(),
            consents=self.consents,
            terminal=Mock(),
            requests=PendingRequests(lambda: None),
        )

    def is_admitted(self) -> bool:
        return unsent_guard.admit(self.agent, self.offer, self.consents.read(NAME)) is None

    def give(self, **settings: object) -> None:
        spec = self.consents.read(NAME).spec
        self.consents.save(NAME, spec.replace(give=SiteSettings.model_validate(settings)))

    def withdraw_and_allow(self) -> None:
        self.consents.save(NAME, specs.refuse_spec(self.consents.read(NAME)))
        self.consents.allow(OFFER)

    def allow_other_script(self) -> None:
        spec = self.consents.read(NAME).spec
        allow = spec.allow.replace(scripts={"train.py": f"sha256:{'1' * 64}"})
        self.consents.save(NAME, spec.replace(allow=allow))

    def check_discarded(self) -> None:
        self.restart()
        assert unsent_guard.poll(self.agent) == ""
        assert list_files(self.home) == KEPT
        assert list_files(self.outputs) == {"opening-1/x"}
        assert decisions.DISCARDED in [one["event"] for one in log.read_entries(self.folder.root)]


CHANGES = {
    "withdrawn": Site.withdraw_and_allow,
    "script": Site.allow_other_script,
    "deleted": lambda site: site.file.unlink(),
    "data": lambda site: site.give(env={"DATA": "/right"}),
    "person": lambda site: site.give(person={"column": "mrn"}),
    "undone": lambda site: (site.give(encoding="gb18030"), site.give()),
    "edited": lambda site: site.file.write_text(site.file.read_text().replace("train.py", "b.py")),
}


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_a_change_while_the_agent_is_stopped_discards(tmp_path, change, is_released):
    site = Site(tmp_path, is_released=is_released)
    CHANGES[change](site)
    site.check_discarded()


@pytest.mark.parametrize("is_released", [False, True])
def test_a_renewal_and_other_settings_lose_nothing(tmp_path, is_released):
    site = Site(tmp_path, is_released=is_released)
    site.consents.save(NAME, specs.allow_spec(site.consents.read(NAME), NOW.replace(year=2090)))
    site.give(trainer={"sharedMemory": "1Gi"})
    site.restart()
    assert unsent_guard.poll(site.agent) == ""
    assert site.is_admitted()
    assert list_files(site.home) == UNSENT | KEPT


@pytest.mark.parametrize("then", ["repaired", "edited", "deleted"])
def test_a_mistyped_consent_holds_the_work_until_its_terms_are_known(tmp_path, then):
    site = Site(tmp_path)
    text = site.file.read_text()
    site.file.write_text(text.replace("until:", "untl:"))
    site.restart()
    assert unsent_guard.poll(site.agent) == ""
    assert site.consents.check(OFFER, NOW).lacks_consent
    assert list_files(site.home) == UNSENT | KEPT
    site.file.write_text(text)
    if then == "repaired":
        assert unsent_guard.poll(site.agent) == ""
        assert site.is_admitted()
        assert "1/x" in list_files(site.outputs)
    else:
        CHANGES[then](site)
        site.check_discarded()


def test_allowing_again_after_a_deletion_says_what_stays(tmp_path):
    site = Site(tmp_path)
    site.file.unlink()
    site.restart()
    for offer in (OFFER, training(1, uid="another")):
        site.consents.check(offer, NOW)
        asked = site.consents.read(NAME)
        spec = specs.allow_spec(asked, NOW.replace(year=2090))
        owned = FolderSite(tmp_path)
        said = answer.save(owned, asked, spec, owned.identify(), is_refusal=False)
        assert ("already sent stays" in said) == (offer is OFFER)


def test_the_command_prints_what_stays_before_its_question(tmp_path):
    Site(tmp_path)
    (tmp_path / "sent").mkdir()  # or else it would pass for a copy
    run_command("consent", NAME, f"--out={tmp_path}", "--refuse")
    said = run_command("consent", NAME, f"--out={tmp_path}")
    assert said.count("already sent stays") == 1
    assert said.index("already sent stays") < said.index("Allow? [y/N]")


def record_result(site: Site, **other: object) -> None:
    entry = WORKER._asdict() | {"role": "Train", "round": 2, "attempt": 1} | other
    log.append(site.folder.root, uploads.EVENT, entry)


def lose_result(site: Site) -> None:
    record_result(site)
    file = site.folder.root / log.FOLDER / log.LOG_FILE
    file.write_bytes(file.read_bytes()[:-10])


@pytest.mark.parametrize("where", ["connected", "offline", "claim"])
@pytest.mark.parametrize(
    ("then", "is_kept"),
    [
        (lambda site: record_result(site, role="Evaluate"), False),
        (lambda site: record_result(site, participant="south"), False),
        (lambda site: record_result(site, attempt=2), False),
        (record_result, True),
        (lose_result, True),
    ],
)
def test_an_attempts_state_is_discarded_unless_its_upload_began(tmp_path, where, then, is_kept):
    site, saved = Site(tmp_path), {"state/2-1/state.json", "state/2-1/layers.safetensors"}
    home = tmp_path / "claim" / HOME if where == "claim" else site.home
    create(home, KEPT | saved)
    then(site)
    site.withdraw_and_allow()
    site.agent.tasks = {} if where == "connected" else None
    assert unsent_guard.poll(site.agent) == ""
    if where == "offline":
        assert site.is_admitted()
    elif where == "claim":
        assert run_pod(tmp_path / "claim", "a", tmp_path).stdout == b"ran\n"
    assert list_files(home) == (KEPT | saved if is_kept else KEPT)


def test_a_restored_site_keeps_a_state_that_it_may_have_sent_after_the_backup(tmp_path):
    site = Site(tmp_path)
    create(site.home, {"state/2-1/state.json"})
    site.withdraw_and_allow()
    assert unsent_guard.poll(site.agent) == ""
    log.append(tmp_path, decisions.RESTORED, {})
    assert site.is_admitted()
    assert "state/2-1/state.json" in list_files(site.home)


def test_a_withdrawal_in_an_earlier_round_of_a_released_agent_discards(tmp_path):
    site = Site(tmp_path, is_released=True)
    text = site.file.read_text()
    site.file.unlink()
    site.restart()
    site.agent.recorder.record_changes()
    site.file.write_text(text)
    with site.agent.recorder.record_task(training(3), site.consents.read(NAME)):
        pass
    site.check_discarded()


class RecipeSite(Site):
    """The same for a recipe, whose files the agent can see."""

    def __init__(self, root: Path) -> None:
        self.data = root / "data"
        create(self.data, {"a.csv", "b.csv", "test.csv"})
        for name in ("a.csv", "test.csv"):
            (self.data / name).write_text("name\nBob\n")
        command = ["python", "-m", "fedtrain.recipes.sft", "--files=*.csv", "--test-files=test.csv"]
        variables = [{"name": "DATA", "value": str(self.data)}]
        trainer = TrainerFields(image="none", command=command, env=variables)
        self.offer = replace(OFFER, trainer=trainer)
        super().__init__(root)

    def restart(self) -> None:
        super().restart()
        self.agent.is_local = True
        self.agent.client.run_in_thread = run_now

    def append(self, text: str, name: str = "a.csv") -> None:
        with (self.data / name).open("a") as file:
            file.write(text)

    def run(self, *names: str, note: str = contract.TRAINED_FILES_NOTE, unlisted: int = 0) -> None:
        """End a task that has read these files as they are now."""
        given = SiteSettings()
        assert self.agent.copies.hand_out(self.offer, given) is None
        listed = []
        for name in names:
            content = (self.data / name).read_bytes()
            digest = f"blake3:{blake3(content).hexdigest(16)}"
            listed.append(contract.DataFile(name=name, size=len(content), digest=digest))
        read = replace(contract.TrainedFiles.from_files(listed), count=len(names) + unlisted)
        copy = self.folder.root / copies.copy_path(self.offer, given)
        copy.mkdir(exist_ok=True)
        (copy / note).write_text(read.to_json())
        assert self.agent.copies.poll({}) == ""

    def may_send(self) -> bool:
        self.restart()
        consent = self.consents.read(NAME)
        problem = unsent_guard.admit(self.agent, self.offer, consent, is_upload=True)
        assert unsent_guard.is_void(self.agent, self.offer) == (problem is not None)
        assert unsent_guard.poll(self.agent) == ""
        return problem is None

    def switch(self, **fields: object) -> None:
        self.offer = replace(self.offer, task=replace(self.offer.task, **fields))


def run_now(function):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function)


@pytest.mark.parametrize("change", [Path.unlink, lambda file: file.write_text("Ada")])
def test_a_recipes_changed_file_discards_only_the_rounds_work(tmp_path, change):
    site = RecipeSite(tmp_path)
    change(site.data / "a.csv")
    site.restart()
    assert not site.is_admitted()
    site.restart()
    assert unsent_guard.poll(site.agent) == ""
    assert list_files(site.home) == KEPT | {"optimizer/1-1/x", "state/1-1/residual.safetensors"}
    assert list_files(site.outputs) == {"opening-1/x"}
    assert site.is_admitted()


@pytest.mark.parametrize(
    ("read", "then", "is_sent"),
    [
        ("", "Ada\n", True),
        ("Ada\n", "Ada\n", True),
        ("Ada\n", "Ada\nEv", True),
        ("Ada", "Ada\r\nEve", True),
        ("Ada", "Adam\n", False),
        ("Ada\n", "", False),
        ("Ada\n", "Eve\nIda\n", False),
    ],
)
def test_work_is_sent_only_if_the_lines_that_it_read_remain(tmp_path, read, then, is_sent):
    site = RecipeSite(tmp_path)
    site.append(read)
    site.run("a.csv", "b.csv")
    (site.data / "a.csv").write_text(f"name\nBob\n{then}")
    assert site.may_send() == is_sent


@pytest.mark.parametrize("name", ["c.jsonl", "c.TSV", "c.json", "c.txt", "c.csv.gz"])
@pytest.mark.parametrize("then", ["kept", "grown", "deleted"])
def test_a_file_that_only_the_task_has_seen_counts_too(tmp_path, name, then):
    site = RecipeSite(tmp_path)
    site.append("Ada\n", name)
    site.run(name)
    if then == "grown":
        site.append("Eve\n", name)
    elif then == "deleted":
        (site.data / name).unlink()
    expected = {"kept": True, "grown": name in ("c.jsonl", "c.TSV"), "deleted": False}
    assert site.may_send() == expected[then]


@pytest.mark.parametrize("has_note", [False, True])
@pytest.mark.parametrize("starts_another", [False, True])
def test_growth_discards_if_it_is_unknown_what_was_read(tmp_path, has_note, starts_another):
    site = RecipeSite(tmp_path)
    if has_note:
        site.run("b.csv", unlisted=1)
    assert site.may_send()
    site.append("Ada\n")
    if starts_another:
        site.agent.tasks = {site.offer.id: OfferedTask(offer=site.offer)}
        site.switch(role=contract.Role.EVALUATE)
        assert site.is_admitted()
        site.switch(role=contract.Role.TRAIN)
    assert not site.may_send()


def test_scores_belong_to_the_lines_that_were_read(tmp_path):
    def evaluate(appended: str) -> str:
        assert site.is_admitted()
        site.append(appended, "test.csv")
        site.run("test.csv", note=contract.TESTED_FILES_NOTE)
        site.append("Eve\n")
        assert site.may_send()
        spec = site.consents.read(NAME).spec
        return unsent_guard.identify_test_data(site.agent, site.offer, spec)

    site = RecipeSite(tmp_path)
    site.switch(role=contract.Role.EVALUATE)
    assert evaluate("") != evaluate("Ada\n") == evaluate("")


def test_files_that_a_released_agent_recorded_may_grow_from_the_next_task(tmp_path):
    site = RecipeSite(tmp_path)
    record = origins.locate(tmp_path, WORKER, "files")
    record.write_text(json.dumps({"a.csv": blake3(b"name\nBob\n").hexdigest(16)}))
    assert site.is_admitted()
    site.run("a.csv")
    site.append("Ada\n")
    assert site.may_send()


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_site_stops_once_it_has_lost_a_round_twice(tmp_path, is_interrupted):
    site = RecipeSite(tmp_path)
    for attempt, number in enumerate((1, 2, 2), 1):
        site.switch(round=number, attempt=attempt)
        assert site.is_admitted()
        site.run("a.csv")
        (site.data / "a.csv").write_text(f"export {attempt}")
        assert not (site.is_admitted() if is_interrupted else site.may_send())
        unsent_guard.poll(site.agent)
    site.restart()
    site.switch(round=3)
    problem = unsent_guard.admit(site.agent, site.offer, site.consents.read(NAME))
    task = steps.TaskState(offered=OfferedTask(offer=site.offer), has_model=True, problem=problem)
    report = steps.next_step(task).progress
    assert (report.state, report.reason) == ("Failed", "DataKeepsChanging")
    assert str(tmp_path) in problem.message
    assert str(tmp_path) not in report.message
    site.give(env={"DATA": str(site.data.rename(tmp_path / "snapshot"))})
    unsent_guard.poll(site.agent)
    assert site.is_admitted()


def test_changes_that_cost_no_work_do_not_stop_a_site(tmp_path):
    site = RecipeSite(tmp_path)
    for number in range(3):
        (site.data / "a.csv").write_text(f"export {number}")
        assert not site.is_admitted()
        unsent_guard.poll(site.agent)
        assert site.is_admitted()


@pytest.mark.parametrize("is_discarded", [False, True])
def test_a_withdrawal_after_a_changed_file_discards_the_rest(tmp_path, is_discarded):
    site = RecipeSite(tmp_path)
    (site.data / "a.csv").unlink()
    assert not site.is_admitted()
    if is_discarded:
        unsent_guard.poll(site.agent)
    site.file.unlink()
    site.check_discarded()


@pytest.mark.parametrize(
    ("kind", "change", "is_same"),
    [
        (RecipeSite, lambda site: site.consents.save(NAME, ConsentSpec(refuse=WORKER.uid)), True),
        (RecipeSite, lambda site: (site.data / "a.csv").write_text("Ada"), True),
        (RecipeSite, lambda site: (site.data / "test.csv").write_text("Ada"), False),
        (RecipeSite, CHANGES["person"], False),
        (Site, Site.restart, True),
        (Site, CHANGES["data"], False),
        (Site, CHANGES["withdrawn"], False),
    ],
)
def test_scores_are_comparable_only_on_the_same_test_data(tmp_path, kind, change, is_same):
    def identify() -> str:
        assert site.is_admitted()
        return unsent_guard.identify_test_data(
            site.agent, site.offer, site.consents.read(NAME).spec
        )

    site = kind(tmp_path)
    update = site.offer
    site.offer = replace(update, task=replace(update.task, role=contract.Role.EVALUATE))
    before = identify()
    change(site)
    site.consents.allow(update)
    site.is_admitted()
    unsent_guard.poll(site.agent)
    assert (identify() == before) == is_same


def test_only_the_content_of_a_tasks_own_files_counts(tmp_path):
    site = RecipeSite(tmp_path)
    update = site.offer
    scores = replace(update, task=replace(update.task, role=contract.Role.EVALUATE))
    create(site.data, {"a.csv", "new.csv", "notes.txt"})
    (site.data / "test.csv").write_text("Ada")
    site.restart()
    assert site.is_admitted()
    site.data.rename(tmp_path / "unmounted")
    assert not site.is_admitted()
    (tmp_path / "unmounted").rename(site.data)
    assert site.is_admitted()
    site.offer = scores
    assert not site.is_admitted()


def test_a_request_shows_the_ledger_as_it_is_now(tmp_path):
    site = Site(tmp_path)
    site.consents.save(NAME, ConsentSpec())
    (tmp_path / "sent").mkdir()  # or else it would pass for a copy
    site.consents.check(OFFER, NOW)
    site.consents.update_status(NAME, ledgers={"default": "Outdated."})
    page = owner_page.read_text(owner_page.write_file(tmp_path))
    for text in (page, run_command("consent", NAME, f"--out={tmp_path}")):
        assert re.search(r"Ledger:?\s+default: (?!Outdated)", text)


def test_another_inherited_data_folder_discards(tmp_path, monkeypatch):
    site = Site(tmp_path)
    monkeypatch.setenv("DATA", "/right")
    site.check_discarded()


@pytest.mark.parametrize("step", [(origins, "write"), (leftovers, "_remove"), (log, "append")])
def test_nothing_is_admitted_until_an_interrupted_discard_is_complete(tmp_path, monkeypatch, step):
    site = Site(tmp_path)
    site.withdraw_and_allow()
    with monkeypatch.context() as patch:
        patch.setattr(*step, Mock(side_effect=OSError("the disk is broken")))
        assert "the disk is broken" in unsent_guard.poll(site.agent)
    site.restart()
    assert not site.is_admitted()
    site.check_discarded()
    assert site.is_admitted()


def test_a_discard_waits_for_processes_that_may_still_save(tmp_path):
    site = Site(tmp_path)
    site.withdraw_and_allow()
    site.agent.runner.drain = lambda _: False
    unsent_guard.poll(site.agent)
    assert not site.is_admitted()


def test_an_unconfirmed_initial_model_is_discarded(tmp_path):
    site = Site(tmp_path)
    task = replace(OFFER.task, role=contract.Role.INIT, round=0, output="global/0/1", model=None)
    initial = replace(OFFER, task=task)
    assert unsent_guard.admit(site.agent, initial, site.consents.read(NAME)) is None
    create(storage.output_folder(site.folder, initial), {"x"})
    site.withdraw_and_allow()
    site.check_discarded()
    assert not storage.has_output(site.folder, initial)


def test_writing_a_status_does_not_bring_a_deleted_consent_back(tmp_path, monkeypatch):
    site, write = Site(tmp_path), yaml_file.replace_file

    def delete_and_write(*given, **options):
        site.file.unlink(missing_ok=True)
        write(*given, **options)

    monkeypatch.setattr(yaml_file, "replace_file", delete_and_write)
    site.consents.count_upload(OFFER, 1, NOW)
    assert site.consents.read(NAME).spec == ConsentSpec()


def run_pod(
    scratch: Path, discard: str, root: Path | None = None
) -> subprocess.CompletedProcess[bytes]:
    report = str(scratch / "report")
    words = leftovers.build_sweep(root or scratch, WORKER, discard, str(scratch), report)
    assert "$" not in "".join(words)  # Kubernetes would expand it
    command = [sys.executable, "-S", *words[1:], "echo", "ran"]  # -S: without any fedtrain
    return subprocess.run(command, capture_output=True, timeout=60)


def test_a_pod_sweeps_its_claim_once_for_each_discard(tmp_path):
    for discard, left in (("a", KEPT), ("a", UNSENT | KEPT), ("b", KEPT)):
        create(tmp_path / HOME, UNSENT | KEPT)
        assert run_pod(tmp_path, discard).stdout == b"ran\n"
        assert list_files(tmp_path / HOME) == left


def test_a_pod_that_cannot_sweep_does_not_train(tmp_path):
    (tmp_path / HOME).mkdir(parents=True)
    (tmp_path / HOME / "state").symlink_to("state")  # not even root can list this
    ended = run_pod(tmp_path, "a")
    assert (ended.returncode, ended.stdout) == (contract.Exit.DATA, b"")
    assert json.loads((tmp_path / "report").read_text())["reason"] == "ScratchNotWritable"


@pytest.mark.processes
def test_the_manuals_erasure_discards_a_half_uploaded_update(agent: Agent):
    page = (Path(__file__).parents[3] / "docs/how-to/site-privacy.md").read_text()
    section = page.partition("## Erase copies of records")[2].partition("\n## ")[0]
    commands = "\n".join(re.findall(r"^\$ (.*)", section, re.M)).replace("hospital-a", "north")
    records, coordinator = agent.home / "records", agent.coordinator
    records.write_text("Ada Bob Eve")
    script = SCRIPT.replace("+= 1", f"+= len(open({str(records)!r}).read().split())")
    (agent.home / "scripts/train.py").write_text(script)
    offer = coordinator.offer("north", coordinator.model())

    def refuse_receipts(request):
        return 403 if contract.RECEIPT_FILE in request.path else None

    with http_proxy(coordinator.listening.getsockname()[1], refuse_receipts) as proxy:
        agent.url = proxy.url
        agent.start("--yes")
        until(lambda: proxy.refused, 60)
        agent.stop()
        records.write_text("Ada Bob")
        said = subprocess.check_output(
            ["bash", "-ec", commands.replace("fedtrain", f"{sys.executable} -m fedoperator.cli")],
            cwd=agent.out,
            env=os.environ | {"PYTHONPATH": PATHS},
            input="y\n",
            text=True,
            timeout=120,
        )
        proxy.refuse = lambda _: None
        agent.start()
        assert over(agent, offer).state == "Succeeded", agent.said
    assert "already sent stays" in said
    update = load_file(coordinator.root / offer.task.output / contract.UPDATE_FILE)
    assert update["w"] == pytest.approx(2, abs=1e-3)
