"""What the owner's page says about requests, running trainings and results."""

import shutil
from pathlib import Path

import pytest

from fedoperator.api.consent_status import CheckReport, SiteActivity
from fedoperator.cli.main import main
from fedoperator.owner.page import outcomes, terms
from fedoperator.owner.state import audit
from fedoperator.sites.records import activity_file
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.consent import specs
from fedoperator.sites.records.consent.script_digests import SiteScripts
from fedoperator.verdicts.measured import Measured
from tests.support.sites.offers import NOW, PINNED, an_offer
from tests.support.sites.owner_page import (
    NAME,
    UID,
    OwnedSite,
    read_text,
    render_live,
    site,
    write_file,
)
from tests.support.sites.privacy_limits import BUDGET, offer

__all__ = ["site"]  # a fixture


@pytest.mark.thorough
def test_a_training_moves_from_waiting_through_running_to_a_result(site: OwnedSite) -> None:
    assert "Nothing waits" in site.read("waiting")
    site.consents.check(offer(budget=BUDGET), NOW)
    assert "Waiting for your answer" in site.read("waiting")
    site.consents.allow(offer(budget=BUDGET))
    assert "Nothing waits" in site.read("waiting"), "although the status is older than the answer"
    site.send(site.train(site.start(round=2)))
    with site.folder.lock():
        assert "Running Round 2 of 5 planned" in site.read("running")
    assert "your agent is not running" in site.read("running")
    assert "Withdraw" in render_live(site.root)
    site.end(alone={"accuracy": 0.64}, together={"accuracy": 0.43})
    assert "No training is running" in site.read("running")
    said = site.read("results")
    assert "Better alone" in said
    assert "speak against using" in said
    assert "fedtrain export" not in said
    assert f"folder = '{site.root}/results/digits-{UID[:8]}'" in said


def test_an_untested_metric_stands_beside_the_command(site: OwnedSite) -> None:
    site.allow(offer())
    alone, shared = {"accuracy": 1.0, "macro_f1": 1.0}, {"accuracy": 16 / 17, "macro_f1": 0.9}
    site.end(alone=alone, together=shared, records={"alone": 17, "together": 17})
    verdict, _, use = site.read("results").partition("To use it")
    assert "Too close to tell" in verdict
    for part in ("macro_f1 0.9 against 1 alone", "in a terminal", "fedtrain export"):
        assert part in use


def test_no_suggested_command_writes_an_unescaped_answer_to_a_csv(site: OwnedSite) -> None:
    site.allow(offer())
    site.end(together={"accuracy": 0.9})
    [file] = site.root.glob("results/*/result.yaml")
    file.write_text(file.read_text() + "recipe: {name: TextClassification}\n")
    use = site.read("results").partition("To use it")[2]
    assert ".csv" not in use
    for part in (f"- > digits-{UID[:8]}-model.txt", "--out predictions.xlsx"):
        assert part in use


def test_a_limit_below_what_is_spent_is_pointed_out(site: OwnedSite) -> None:
    site.send(site.train(site.start()))
    assert "already used" not in site.read("privacy")
    site.command("limit", 0.01)
    assert "already used" in site.read("privacy")


def test_a_training_of_another_coordinator_shows_its_own_id() -> None:
    assert f"ID {UID[:8]}<" in terms.name_training("digits", f"north-99aabb:{UID}")


def test_a_held_up_task_waits_for_the_owner_but_a_file_does_not_quote_why(site: OwnedSite) -> None:
    site.allow(offer())
    held = SiteActivity(updated_at=NOW, problem="SiteDiskFailed: cannot read Jane.csv")
    activity_file.write(site.folder, {NAME: held})
    with site.folder.lock():
        live, saved = render_live(site.root), site.read()
    assert "1 problem" in read_text(live)
    assert "Jane.csv" in read_text(live, "waiting")
    assert "Running" not in read_text(live, "running")
    assert "1 problem" in saved
    assert "Jane.csv" not in saved


def test_a_second_request_shows_the_changed_script_and_the_lost_budget(site, tmp_path) -> None:
    (script := tmp_path / "scripts" / "train.py").parent.mkdir()
    script.write_text("learn()\n")
    site.consents.scripts = SiteScripts(script.parent, site.root)
    site.allow(offer(budget=BUDGET))
    script.write_text("leak('<b>')\n")
    site.consents.check(offer(uid="5f0c1d2e-0000"), NOW)
    said = site.read("waiting")
    for part in ("train.py has changed", "-learn() +leak('<b>')", "Less protection", "No noise"):
        assert part in said


def test_a_recipe_says_what_it_does_with_which_files(site: OwnedSite) -> None:
    command = ["torchrun", "-m", "fedtrain.recipes.sft"]
    args = ["--files=notes.csv", "--column=patient=mrn"]
    site.consents.check(an_offer({"budget": BUDGET}, command=command, args=args), NOW)
    plain = site.read("waiting").partition("The exact terms")[0]
    for part in ("It teaches a language model", "notes.csv to train", "mrn identifies a person"):
        assert part in plain
    assert "You have not chosen any yet" in plain


def test_a_training_that_the_limit_holds_back_waits_for_the_owner(site: OwnedSite) -> None:
    site.command("limit", 8)
    site.allow(offer())
    assert "the task has no privacy budget" in site.read("waiting")
    assert "No training is running" in site.read("running")


def test_a_refusal_can_be_taken_back(site: OwnedSite) -> None:
    site.consents.check(offer(), NOW)
    site.consents.save(NAME, specs.refuse_spec(site.consents.read(NAME)))
    assert "for your answer. Trainings that you have refused or withdrawn from (1)" in site.read()
    assert "/token/site/allow" in render_live(site.root)


def test_a_trial_of_an_earlier_request_does_not_vouch_for_this_one(site: OwnedSite) -> None:
    site.consents.check(offer(), NOW)
    about = {"training": "digits", "participant": "hospital-a", "uid": UID, "image": PINNED}
    log.append(site.root, "trial", about | {"outcome": "Passed"})
    site.consents.update_status(NAME, check=CheckReport(id="check-1", state="Passed"))
    assert "The trial has passed" in site.read("waiting")
    for work in (offer(uid="5f0c1d2e-0000"), an_offer(image=PINNED.replace("4", "5"))):
        site.consents.check(work, NOW)
        assert "The last trial was of an earlier request" in site.read("waiting")


@pytest.mark.parametrize(
    ("alone", "together", "verdict"),
    [
        ({"macro_f1": 0.5, "val/loss": 2}, {"macro_f1": 0.6, "val/loss": 1}, "You gained"),
        ({"loss": 1}, {"loss": 2}, "Better alone"),
        ({"accuracy": 0.5}, {"accuracy": 0.500001}, "Too close to tell"),
        ({"accuracy": 0.5, "loss": 1}, {"accuracy": 0.6, "loss": 2}, "You gained"),
        ({"drift": 1}, {"drift": 2}, "Gain unknown"),
        ({}, {"accuracy": 0.6}, "Gain unknown"),
        ({"accuracy": 0.6}, {}, "Gain unknown"),
    ],
)
def test_a_gain_is_claimed_only_where_it_is_known(alone, together, verdict) -> None:
    found = outcomes.describe_gain(Measured(alone=alone, together=together))
    assert found.verdict == (
        verdict if "unknown" in verdict else f"{verdict} (significance not tested)"
    )


@pytest.mark.parametrize(("phase", "said"), [("Failed", "failed in"), ("Succeeded", "cannot say")])
def test_a_training_without_a_model_is_listed(site: OwnedSite, phase: str, said: str) -> None:
    site.end(phase)
    assert said in site.read("results")


@pytest.mark.thorough
def test_a_long_log_is_cut_but_counted_and_verified_whole(site: OwnedSite, monkeypatch) -> None:
    monkeypatch.setattr(audit, "LINES_LIMIT", 2)
    for number in range(1, 6):
        site.send(site.start(round=number, budget=None))
    said = site.read("log")
    assert "5 model updates" in said
    assert "Only the last 2 entries" in said
    site.agent.file.write_text(site.agent.file.read_text().replace('"round":1', '"round":9'))
    assert "not intact" in site.read("log")


def test_report_without_a_name_or_a_cluster_says_what_to_pass(tmp_path: Path, capsys) -> None:
    assert main(["report", f"--kubeconfig={tmp_path / 'none'}"]) == 1
    assert "the folder of a run or an agent" in capsys.readouterr().err


def test_a_score_that_is_not_a_number_is_no_tie() -> None:
    scores = Measured(alone={"loss": 1.0}, together={"loss": float("nan")})
    assert outcomes.describe_gain(scores).verdict == "Gain unknown"


def test_a_trial_of_another_command_does_not_vouch_for_this_one(site: OwnedSite) -> None:
    command = ["torchrun", "-m", "fedtrain.recipes.sft"]
    about = {"training": "digits", "participant": "hospital-a", "uid": UID, "image": PINNED}
    tried = [*command, "--files=a.csv", "--column=patient=mrn"]  # with the owner's answer
    log.append(site.root, "trial", about | {"outcome": "Passed", "command": tried})
    for file, said in (("a.csv", "The trial has passed"), ("b.csv", "of an earlier request")):
        site.consents.check(an_offer(command=command, args=[f"--files={file}"]), NOW)
        site.consents.update_status(NAME, check=CheckReport(id="check-1", state="Passed"))
        assert said in site.read("waiting")


def test_a_copy_of_a_clusters_log_does_not_pass_for_the_site(site, tmp_path, capsys) -> None:
    site.send(site.start(budget=None))
    for name in (log.FOLDER, "consents"):  # as `fedtrain site log --copy` does
        shutil.copytree(site.root / name, tmp_path / "copy" / name)
    said = read_text(write_file(tmp_path / "copy"))
    assert "not running" not in said
    assert "This is a copy" in said
    assert main(["ui", f"--out={tmp_path / 'copy'}", "--tls-cert=a"]) == 1
    assert "is only a copy" in capsys.readouterr().err
    assert main(["consent", NAME, f"--out={tmp_path / 'copy'}", "--refuse"]) == 1
    assert "is only a copy" in capsys.readouterr().err
