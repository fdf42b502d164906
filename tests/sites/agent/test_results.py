"""An agent announces the end of a training once, and stores the final model for its owner."""

import itertools
import json
import os
import shutil
import signal
import uuid
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file

from benchmarks.harness.coordinator import Coordinator, receipt_of, until
from benchmarks.harness.relay import Relay
from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.participant import Scratch
from fedoperator.api.recipe import build_command
from fedoperator.api.recipe_columns import ColumnRoles
from fedoperator.cli import main
from fedoperator.owner.state import outcomes
from fedoperator.protocol import notices
from fedoperator.protocol.notices import ResultReport
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.models.download import remove_abandoned
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.results import download, figures, keeper
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.records import storage
from fedoperator.sites.records.audit import log as audit_log
from fedoperator.sites.records.consent import coverage
from fedoperator.sites.records.results import final_models, lines
from fedoperator.sites.records.results.history import Entry, History
from fedtrain import contract
from fedtrain.contract import ANSWERS_FOLDER, PASSAGES_FILE, RECIPE_FILE, ModelRef, Role
from fedtrain.privacy import ledger
from tests.support.failing_disk import fail_to_inspect
from tests.support.privacy.ledger_entries import LINE
from tests.support.sites import owner_page
from tests.support.sites.agent import Agent, agent, over, pause_process
from tests.support.sites.patched_models import PatchedModels
from tests.support.sites.typo import Typo
from tests.support.tiers import for_release

__all__ = ["agent"]  # fixtures

pytestmark = pytest.mark.processes

BUDGET = {"epsilon": 8, "delta": 1e-5, "rounds": 2}
SIZES = itertools.count(1001)  # after the default size of `Coordinator.model`
"""Each test has a model with another digest, because the gateway remembers earlier reports."""

CHECK = contract.Memorization(
    records=33, trained=33, repeated=0, unfit=0, auc=0.5, auc_low=0.4, auc_high=0.6
).to_metrics()


class Site:
    """The keeper of the site north in this process, with a real gateway."""

    def __init__(self, agent: Agent) -> None:
        self.coordinator: Coordinator = agent.coordinator
        self.folder = RunDir(agent.out)
        self.folder.exchange.mkdir()
        storage.prepare(self.folder)
        self.client = GatewayClient(self.coordinator.url, "north", self.coordinator.keys["north"])
        self.model = self.coordinator.model(
            2, next(SIZES), strategy="FedAvg", contributors=["north"]
        )
        self.offer = self.coordinator.offer("north", self.model, role=Role.EVALUATE, number=2)
        self.coordinator.withdraw(self.offer)
        self.spec = ConsentSpec(allow=coverage.build_request(self.offer))
        self.said: list[str] = []
        self.notices: Any = None
        self.last_folder: str | None = None
        self.restart()

    def restart(self) -> None:
        self.requests = PendingRequests(lambda: None)
        self.keeper = keeper.ResultKeeper(
            folder=self.folder,
            client=self.client,
            requests=self.requests,
            read_consents=lambda: {"digits.north": coverage.Consent(name="", spec=self.spec)},
            log=self.said.append,
            is_local=True,
        )

    def connect_through(self, relay: Relay) -> None:
        self.client = GatewayClient(
            f"http://127.0.0.1:{relay.port}", "north", self.coordinator.keys["north"]
        )
        self.restart()

    def write_receipt(self, offer: Offer, **metrics: float) -> None:
        output = storage.output_folder(self.folder, offer)
        output.mkdir(parents=True, exist_ok=True)
        receipt = {**json.loads(receipt_of(offer, 0)), "samples": 20, "metrics": metrics}
        (output / "receipt.json").write_text(json.dumps(receipt))

    def take_part(self) -> None:
        self.write_receipt(self.offer, loss=0.25)
        self.keeper.record_task(self.offer, self.spec.give)

    def hear(self, phase: str, card: notices.CardFacts | None = None, **changes: str) -> None:
        """Let the coordinator enter a phase, and wait until the gateway lists it."""
        self.coordinator.announce(
            "north", phase=phase, model=self.model, card=card, last_folder=self.last_folder
        )

        def is_listed() -> bool:
            self.notices, _ = notices.parse_notices(self.client.request("GET", "offers"))
            notice = (self.notices or {}).get(self.coordinator.uid)
            return notice is not None and notice.phase == phase

        until(is_listed)
        self.notices = {uid: replace(one, **changes) for uid, one in self.notices.items()}
        self.poll()

    def poll(self) -> None:
        self.requests.run_callbacks()
        self.keeper.poll(self.notices)

    def reports(self, reason: str = "") -> None:
        """Poll until the gateway has the site's report with this reason."""

        def has_reported() -> bool:
            self.poll()
            found = self.coordinator.confirmation("north").result
            return found == ResultReport(digest=self.model.digest, reason=reason)

        until(has_reported, 60)

    @property
    def result(self) -> Path:
        (found,) = final_models.list_results(self.folder.root)
        return found

    @property
    def original(self) -> Path:
        return self.coordinator.root / self.model.path

    def assert_complete(self) -> None:
        stored, sent = (load_file(at / "model.safetensors") for at in (self.result, self.original))
        np.testing.assert_array_equal(stored["w"], sent["w"])
        assert os.listdir(self.result.parent) == [self.result.name]
        entries = [e for e in audit_log.read_entries(self.folder.root) if "folder" in e]
        assert [(e["event"], e["digest"]) for e in entries] == [
            ("model received", self.model.digest)
        ]


@pytest.fixture
def site(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(keeper, "RETRY_DELAY", 0.05)
    made = Site(agent)
    yield made
    made.client.stop()
    print("\n".join(made.said))


def damage(path: Path) -> None:
    data = path.read_bytes()
    path.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))


def test_a_result_keeps_the_columns_with_which_the_owner_trained(
    site: Site, tmp_path: Path
) -> None:
    words = ["--files=train.csv", "--column=prompt=Question", "--column=patient=ID"]
    trainer = site.offer.trainer.replace(command=build_command("SFT"), args=words)
    task = replace(site.offer.task, parameters={"maxLength": 64, "rounds": 2})
    site.write_receipt(site.offer, loss=0.25)
    given = site.spec.give.replace(columns=ColumnRoles(prompt="Frage", completion="Antwort"))
    site.keeper.record_task(replace(site.offer, trainer=trainer, task=task), given)
    site.hear("Succeeded")
    site.reports()
    assert main.main(["export", str(site.folder.root), str(tmp_path / "shared")]) == 0
    for folder in (site.result, tmp_path / "shared"):
        stored = json.loads((folder / RECIPE_FILE).read_text())
        assert stored["arguments"] == ["--column=prompt=Frage", "--column=completion=Antwort"]
        assert stored["parameters"] == {"maxLength": 64}


def test_the_model_is_stored_confirmed_and_announced_once(site: Site, tmp_path: Path) -> None:
    site.take_part()
    site.hear("Succeeded")
    site.reports()
    site.assert_complete()
    assert "| loss | north | - | - | 0.25 |" in (site.result / "README.md").read_text()
    assert site.said[0] == "digits has succeeded after 2 rounds"
    assert site.keeper.explain_absence("fault") == lines.OFFLINE

    assert main.main(["export", str(site.folder.root), str(tmp_path / "shared")]) == 0
    card = (tmp_path / "shared" / "README.md").read_text()
    assert "# digits" in card
    assert "0.25" not in card

    shutil.move(site.result, tmp_path / "moved")
    said = list(site.said)
    site.restart()
    site.poll()
    assert site.said == said


def test_an_earlier_result_has_its_own_round_and_figures(site: Site, tmp_path: Path) -> None:
    site.take_part()
    for number in range(3, 8):
        last = site.coordinator.model(
            number, next(SIZES), strategy="FedAvg", contributors=["north"]
        )
        offer = replace(site.offer, task=replace(site.offer.task, round=number, model=last))
        site.write_receipt(offer, loss=number)
        site.keeper.record_task(offer, site.spec.give)
    site.last_folder = last.path
    site.restart()
    site.hear("Succeeded")
    site.reports()
    site.assert_complete()
    root, card = site.folder.root, (site.result / "README.md").read_text()
    assert "| loss | north | - | - | 0.25 |" in card
    page = owner_page.read_text(owner_page.write_file(root))
    assert all("round 2 of 7" in text for text in (site.said[0], card, page))
    assert all("after 7 rounds" in text for text in (site.said[0], page))

    shutil.move(site.result, tmp_path / "moved")
    (outcome,) = outcomes.collect(root, History(root).entries, None)
    assert outcome.scores["north"].together == {"loss": 0.25}


def test_the_passages_are_those_of_the_result(site: Site, capsys) -> None:
    def show(*options: str) -> str:
        assert main.main(["site", "passages", f"--out={site.folder.root}", *options]) == 0
        return capsys.readouterr().out

    answers = site.folder.scratch("north") / site.coordinator.root.name / "north" / ANSWERS_FOLDER
    answers.mkdir(parents=True)
    for number in (2, 7, 10):
        (answers / PASSAGES_FILE.format(number)).write_text(f"passage {number}")
    assert "passage 10" in show()
    site.take_part()
    site.hear("Succeeded")
    site.reports()
    shutil.rmtree(site.result)
    assert "passage 2" in show()
    assert "passage 10" not in show()
    assert "passage 7" in show("--round=7")
    (answers / PASSAGES_FILE.format(2)).unlink()
    assert "round 2, which north has not checked" in show()


def write_sample_source(agent: Agent, text: str) -> None:
    home = RunDir(agent.out).scratch("north") / agent.coordinator.root.name / "north"
    (home / ANSWERS_FOLDER).mkdir(parents=True)
    (home / ANSWERS_FOLDER / contract.SAMPLE_FILE.format(2)).write_text(text)


@pytest.mark.promise
def test_only_the_owner_learns_from_how_many_records_a_sample_was_drawn(
    agent: Agent, tmp_path: Path
) -> None:
    coordinator, total = agent.coordinator, 9_876_543_219
    script = agent.home / "scripts" / "train.py"
    script.write_text(script.read_text().replace('"samples": 3', f'"samples": 3, **{CHECK}'))
    write_sample_source(agent, contract.SampleSource(total).to_json())
    agent.start("--yes")
    model = coordinator.model(2, strategy="FedAvg", contributors=["north"])
    offer = coordinator.offer("north", model, role=Role.EVALUATE, number=2)
    assert over(agent, offer).state == "Succeeded"
    coordinator.announce("north", phase="Succeeded", model=model)
    until(lambda: "the final model is in" in agent.said, 60)
    agent.stop()

    for view in (agent.said, owner_page.read_text(owner_page.write_file(agent.out))):
        assert view.count(f"{total:,}") == 1
        assert contract.SAMPLE_CAVEAT in view
        assert "fedtrain site passages" in view
    assert f"33 sampled records (you have {total:,})" in agent.said
    assert f"`fedtrain site passages --out {agent.out}`" in agent.said
    assert main.main(["export", str(agent.out), str(tmp_path / "shared")]) == 0
    folders = (coordinator.out, agent.out / final_models.FOLDER, tmp_path / "shared")
    with pause_process(coordinator.process):
        files = [path for folder in folders for path in folder.rglob("*") if path.is_file()]
        contents = [path.read_bytes() for path in files]
    for trace, has_left in (("memorization_auc", True), (f"{total}", False), (f"{total:,}", False)):
        assert any(trace.encode() in content for content in contents) == has_left
    # These are the names to which owners have consented since 0.6.0.
    receipt = json.loads((coordinator.root / offer.task.output / "receipt.json").read_text())
    names = {name.removeprefix("memorization_") for name in receipt["metrics"]}
    counts = {"participants", "records", "trained", "repeated", "unfit"}
    assert names == {"loss", "auc", "auc_low", "auc_high", *counts}


@pytest.mark.parametrize("text", [None, "[]", '{"records": "many"}'])
def test_a_result_is_shown_without_a_usable_total(site: Site, agent: Agent, text) -> None:
    if text is not None:
        write_sample_source(agent, text)
    site.write_receipt(site.offer, **CHECK)
    for _ in range(2):
        site.keeper.record_task(site.offer, site.spec.give)
    assert sum("no long passage counted in 33" in line for line in site.said) == 1
    site.hear("Failed")
    assert "33 of your records" in owner_page.read_text(owner_page.write_file(site.folder.root))


def test_the_owner_learns_that_a_participant_is_missing(site: Site) -> None:
    site.take_part()
    site.hear("Succeeded", reason="ParticipantsMissing")
    site.reports()
    root = site.folder.root
    (outcome,) = outcomes.collect(root, History(root).entries, None)
    for text in (site.said[0], (site.result / "README.md").read_text(), outcome.shortfall):
        assert "not every participant contributed" in text


@for_release
def test_only_a_training_that_runs_makes_an_absent_gateway_a_fault(site: Site) -> None:
    assert site.keeper.explain_absence("fault") == "fault"
    seen = []
    for phase in ("Training", "Suspended", "Training", "Failed"):
        site.hear(phase)
        site.poll()
        seen.append(site.keeper.explain_absence("fault"))
    assert seen == ["fault", lines.OFFLINE] * 2
    assert [line.split()[2] for line in site.said] == ["suspended", "resumed", "failed"]


@for_release
def test_no_model_is_fetched_without_taking_part_or_after_a_refusal(site: Site) -> None:
    site.hear("Succeeded")
    site.reports("NoContribution")
    allowed, site.spec = site.spec, ConsentSpec(refuse=site.coordinator.uid)
    site.take_part()
    site.reports("ConsentWithdrawn")
    assert not (site.folder.root / "results").exists()
    site.spec = allowed
    site.reports()
    site.assert_complete()


@for_release
@pytest.mark.parametrize("is_intact", [True, False])
def test_a_copy_at_the_site_is_used_if_it_has_the_digest(site: Site, is_intact: bool) -> None:
    copy = storage.model_folder(site.folder, site.offer)
    shutil.copytree(site.original, copy)
    (copy / "config.json").write_text("changed by a script")
    # Only one of the two copies can pass the check.
    damaged = (site.original if is_intact else copy) / "model.safetensors"
    damage(damaged)
    site.take_part()
    site.hear("Succeeded")
    site.reports()
    damage(damaged)
    site.assert_complete()
    assert "digits" in (site.result / "config.json").read_text()


def split_into_shards(model: Path) -> None:
    shard = (model / "model.safetensors").rename(model / "model-00001-of-00001.safetensors")
    index = {"metadata": {}, "weight_map": {"w": shard.name}}
    (model / "model.safetensors.index.json").write_text(json.dumps(index))


@pytest.mark.parametrize(
    "case", ["behind", "evaluated", *(pytest.param(c, marks=for_release) for c in ("bad", "begun"))]
)
def test_the_final_model_is_rebuilt_from_the_last_one_at_the_site(
    agent: Agent, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    coordinator = agent.coordinator
    monkeypatch.setattr(coordinator, "uid", str(uuid.uuid4()))
    models = PatchedModels(coordinator, 100 * next(SIZES), contributor="north")
    final = models[2]
    monkeypatch.setattr(coordinator, "model", lambda *_, **__: final)
    site, kept = Site(agent), models[2 if case == "evaluated" else 0].path
    shutil.copytree(coordinator.root / kept, site.folder.exchange / coordinator.root.name / kept)
    tensors = load_file(site.original / "model.safetensors")["w"]
    if case == "bad":
        damage(models.patch_file(2))
    if case == "begun":
        arriving = agent.out / f"results/.tmp-{coordinator.uid}/.tmp-{final.digest[7:71]}"
        arriving.mkdir(parents=True)
        shutil.copy(site.original / "model.safetensors", arriving)
    else:
        split_into_shards(site.original)
    site.model = replace(final, digest=final.digest.partition("+")[0])
    with Relay(coordinator.listening.getsockname()[1], down=True) as relay:
        site.connect_through(relay)
        site.take_part()
        site.hear("Succeeded")
        site.reports()
        site.client.stop()
    np.testing.assert_array_equal(load_file(site.result / "model.safetensors")["w"], tensors)
    assert main.main(["models", "verify", str(site.result), f"--digest={site.model.digest}"]) == 0
    assert (relay.passed > tensors.nbytes / 4) == (case == "bad")
    assert any("patching" in line for line in site.said) == (case in ("behind", "bad"))
    assert any("rebuilding it failed" in line for line in site.said) == (case == "bad")
    assert os.listdir(site.result.parent) == [site.result.name]
    assert not list(site.result.rglob(".*"))


@for_release
@pytest.mark.parametrize("text", [b'"kind": "p', b'"training": "'])
def test_a_byte_that_is_damaged_on_the_line_is_not_stored(site: Site, text: bytes) -> None:
    with Typo(site.coordinator, text) as relay:
        site.connect_through(relay)
        site.take_part()
        site.hear("Succeeded")
        site.reports()
    assert relay.changes == 1
    schema = (site.result / final_models.RECEIVED / "schema.json").read_text()
    assert schema == (site.original / "schema.json").read_text()


def test_a_received_file_that_is_damaged_is_fetched_again(site: Site) -> None:
    staging = site.folder.root / "results" / f".tmp-{site.coordinator.uid}"
    received = shutil.copytree(site.original, staging / site.model.digest[7:71])
    (received / "manifest.json").write_text((received / "manifest.json").read_text()[1:])
    site.take_part()
    site.hear("Succeeded")
    site.reports()
    site.assert_complete()


@for_release
def test_a_damaged_model_is_not_stored_until_the_coordinator_repairs_it(site: Site) -> None:
    damage(site.original / "model.safetensors")
    site.take_part()
    site.hear("Succeeded")
    site.reports("ResultDownloadFailed")
    assert final_models.list_results(site.folder.root) == []
    assert "run the same command again" in site.keeper.explain_absence("fault")
    damage(site.original / "model.safetensors")
    site.reports()
    site.assert_complete()


def test_a_failing_disk_does_not_end_the_agent(site, monkeypatch):
    def fail(path):
        fail_to_inspect(patch, unfinished := real(path))
        return unfinished

    real = storage.unfinished_folder
    site.take_part()
    with monkeypatch.context() as patch:
        patch.setattr(storage, "unfinished_folder", fail)
        site.hear("Succeeded")
        site.reports("SiteDiskFailed")
    site.reports()
    site.assert_complete()


@for_release
def test_a_full_disk_is_reported_at_both_ends(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    usage = shutil.disk_usage(site.folder.root)
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=6000))
        site.take_part()
        site.hear("Succeeded")
        site.reports("SiteDiskFailed")
    assert sum("make room" in line for line in site.said) == 1
    site.reports()
    site.assert_complete()


@for_release
@pytest.mark.parametrize("step", ["_export", "card", "rename", "append"])
def test_an_attempt_that_ends_at_any_step_is_continued(
    site: Site, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def fail(*_: object) -> None:
        raise OSError("interrupted")

    owner, name = {
        "_export": (download.ResultDownload, "_export"),
        "card": (download.model_card, "write_card"),
        "rename": (download.files, "sync"),
        "append": (audit_log, "append"),
    }[step]
    site.take_part()
    with monkeypatch.context() as patch:
        patch.setattr(owner, name, fail)
        patch.setattr(keeper, "RETRY_DELAY", 1000.0)
        site.hear("Succeeded")
        site.reports("SiteDiskFailed")
    assert bool(final_models.list_results(site.folder.root)) == (step == "append")
    damage(site.original / "model.safetensors")  # a second download would fail
    site.restart()
    site.reports()
    damage(site.original / "model.safetensors")
    site.assert_complete()


def test_figures_belong_to_the_models_that_were_measured(site: Site) -> None:
    def measure(entry: Entry, role: Role, number: int, digest: str, **metrics: float) -> Entry:
        model = ModelRef(path=f"global/{number}/1", digest=digest)
        offer = replace(site.offer, task=replace(site.offer.task, role=role, round=number))
        offer = replace(offer, task=replace(offer.task, model=model))
        site.write_receipt(offer, **metrics)
        return figures.add_task(entry, site.folder, offer, SiteSettings())

    entry = measure(Entry(name="digits"), Role.EVALUATE, 0, "first", loss=3, bad=float("nan"))
    entry = measure(entry, Role.EVALUATE, 2, "final+state", loss=1)
    entry = measure(entry, Role.EVALUATE, 1, "late", loss=2)
    entry = measure(entry, Role.ALONE, 2, "first", **{"loss": 1.5, "<b>\x1b": 0})
    section = figures.render_section(entry, figures.select(entry, "final"))
    assert "| loss | north | 3 | 1.5 | 1 |" in section
    assert r"| `<b>\x1b` | north | - | 0 | - |" in section
    assert "bad" not in section
    assert (
        "gained (significance not tested): loss 1 against 1.5 alone, on 20 test records" in section
    )
    counted = figures.select(entry, "final")["north"].records
    assert counted == {"initial": 20, "alone": 20, "together": 20}
    section = figures.render_section(entry, figures.select(entry, "never evaluated"))
    assert "| loss | north | 3 | 1.5 | - |" in section


@pytest.mark.promise
def test_the_card_has_the_ledgers_epsilon_whatever_the_last_task_claims(site: Site) -> None:
    line = replace(LINE, uid=site.coordinator.uid)
    ledger.mark_site(site.folder.root / "scratch")
    spent = ledger.record(site.folder.scratch("north"), line).epsilon(line.delta)
    site.offer = replace(
        site.offer, task=replace(site.offer.task, budget=BUDGET | {"epsilon": 0.01})
    )
    site.take_part()
    site.hear("Succeeded")
    site.reports()
    card = (site.result / "README.md").read_text()
    assert f"epsilon {ledger.format_epsilon(spent)} for each person" in card
    assert "epsilon 0.01" not in card


def test_the_result_keeps_the_trainings_own_metric(site: Site) -> None:
    site.take_part()
    site.hear("Succeeded", notices.CardFacts(metric="gap", less_is_better=True))
    site.reports()
    stored = final_models.read_result(site.result)
    assert (stored.metric, stored.less_is_better) == ("gap", True)


@pytest.mark.promise
@pytest.mark.parametrize(("initial", "last"), [(0.125, 0.0625), (0.5, 0.75)])
def test_caveats_are_counts_and_the_sites_own_scores_of_the_result(site: Site, initial, last):
    def evaluate(number: int, loss: float) -> None:
        model = replace(site.model, digest=f"sha256:{number:064}")
        offer = replace(site.offer, task=replace(site.offer.task, round=number, model=model))
        site.write_receipt(offer, loss=loss)
        site.keeper.record_task(offer, site.spec.give)

    evaluate(0, initial)
    site.take_part()
    evaluate(3, last)
    site.hear("Succeeded", notices.CardFacts(missing_evaluators=2, missing_updates=1))
    site.reports()
    page = owner_page.read_text(owner_page.write_file(site.folder.root))
    for text in ("\n".join(site.said), (site.result / "README.md").read_text(), page):
        assert "not scored by 2 evaluators and has no update from 1 participant" in text
        fall = "higher loss than the initial model: 0.25 against 0.125, which was not tested"
        assert (fall in text) == ("than the initial model" in text) == (initial < 0.25)
    # This is what an export says, which may be passed on.
    exported = str(final_models.read_result(site.result).origin.to_facts())
    assert "2 evaluators" in exported
    assert "initial model" not in exported


@pytest.mark.parametrize("first", ["wrong", "right", ""])
def test_no_view_compares_scores_across_a_change_of_the_data(site: Site, first: str) -> None:
    model = replace(site.model, digest=f"sha256:{0:064}")
    initial = replace(site.offer, task=replace(site.offer.task, round=0, model=model))
    for offer, loss, test_data in ((initial, 0.125, first), (site.offer, 0.25, "right")):
        site.write_receipt(offer, loss=loss)
        site.keeper.record_task(offer, site.spec.give, test_data)
        site.restart()
    site.hear("Succeeded")
    site.reports()
    page = owner_page.read_text(owner_page.write_file(site.folder.root))
    for text in ("\n".join(site.said), (site.result / "README.md").read_text(), page):
        assert ("cannot be compared with the initial model" in text) == (first == "wrong")
        assert ("0.125" in text) == (first != "wrong")


def test_with_a_budget_the_figures_come_from_the_scratch(site: Site) -> None:
    offer = replace(site.offer, task=replace(site.offer.task, budget=BUDGET))
    file = site.folder.scratch("north") / site.coordinator.root.name / "north" / "evaluations.jsonl"
    file.parent.mkdir(parents=True)
    written = [{"round": n, "attempt": 1, "metrics": {"loss": n / 4}} for n in (1, 2, 3)]
    file.write_text("".join(json.dumps(line) + "\n" for line in written) + '{"rou')

    def render(given: SiteSettings) -> str:
        entry = figures.add_task(Entry(name="digits"), site.folder, offer, given)
        assert "epsilon 8 " in entry.privacy
        return figures.render_section(entry, figures.select(entry, site.model.digest))

    assert "| - | - | 0.5 |" in render(SiteSettings())
    assert "on the claim ward" in render(SiteSettings(scratch=Scratch(claim_name="ward")))
    file.rename(file.with_name("elsewhere"))
    file.symlink_to("elsewhere")
    assert "could not read" in render(SiteSettings())


def test_the_clean_up_deletes_only_abandoned_downloads(tmp_path: Path) -> None:
    for name in (".tmp-old", ".tmp-announced", "digits-1a2b3c4d", ".tmp-recent"):
        (tmp_path / "results" / name).mkdir(parents=True)
        if name != ".tmp-recent":
            os.utime(tmp_path / "results" / name, (0, 0))
    remove_abandoned(tmp_path / "results", {"announced"})
    kept = {".tmp-announced", "digits-1a2b3c4d", ".tmp-recent"}
    assert set(os.listdir(tmp_path / "results")) == kept


@pytest.mark.parametrize(("count", "words"), [(0, "no final model yet"), (2, "results/b")])
def test_export_needs_exactly_one_result(tmp_path: Path, capsys, count: int, words: str) -> None:
    (tmp_path / "sent").mkdir()
    for name in "ab"[:count]:
        (tmp_path / "results" / name).mkdir(parents=True)
        (tmp_path / "results" / name / final_models.RESULT_FILE).touch()
    assert main.main(["export", str(tmp_path), str(tmp_path / "out")]) != 0
    assert words in capsys.readouterr().err


@for_release
def test_an_agent_that_is_killed_at_every_stage_stores_one_result(agent: Agent) -> None:
    coordinator = agent.coordinator
    agent.start("--yes")
    assert over(agent, coordinator.offer("north", coordinator.model())).state == "Succeeded"
    agent.stop(signal.SIGKILL)
    earlier = len(agent.said)  # the gateway may still have the notice of another test's training
    model = coordinator.model(2, 20_000_000, strategy="FedAvg", contributors=["north"])
    coordinator.announce("north", phase="Succeeded", model=model)
    for stage in (".tmp-*/.tmp-*/model.safetensors", ".tmp-*/export-*", "digits-*"):
        agent.start("--yes")
        patterns = (f"results/{stage}", "results/digits-*")
        until(lambda patterns=patterns: any(any(agent.out.glob(one)) for one in patterns), 60)
        agent.stop(signal.SIGKILL)
    agent.start("--yes")
    until(lambda: coordinator.confirmation("north").result == ResultReport(digest=model.digest), 60)
    (result,) = final_models.list_results(agent.out)
    assert main.main(["models", "verify", str(result), f"--digest={model.digest}"]) == 0
    assert load_file(result / "model.safetensors")["w"].shape == (20_000_000,)
    assert sum(e["event"] == "model received" for e in audit_log.read_entries(agent.out)) == 1
    assert agent.said[earlier:].count("has succeeded") == 1
