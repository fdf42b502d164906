"""The page's notices last as long as their causes, and its advice can be followed as it stands."""

from datetime import UTC, datetime, timedelta

import pytest

from fedoperator.cli.main import main
from fedoperator.common.errors import FieldError, UsageError
from fedoperator.rounds.observed import Failure, Problem, WorkloadState, WorkloadStatus
from fedoperator.runtime import status_file
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.runner.workloads import build_process_workload
from fedoperator.sites.records import join_options
from fedoperator.sites.records.consent.coverage import is_expired
from tests.support.sites.consent_answers import answers
from tests.support.sites.offers import NOW, an_offer
from tests.support.sites.owner_forms import OwnerPage, a_ticket_recipe
from tests.support.sites.owner_page import NAME, site

__all__ = ["site"]  # a fixture


def test_a_failure_is_shown_until_the_site_has_got_past_it(site, capsys) -> None:
    site.send(an_offer({"round": 1}))
    failed, folder = an_offer({"round": 2}), RunDir(site.root)
    (folder.children / failed.id).mkdir(parents=True)
    problem = Problem(reason="NoDataFiles", message="no file matches")
    about = {"name": failed.id, "uid": "a", "key": failed.key, "created_at": NOW}
    outcome = {"state": WorkloadState.FAILED, "failure": Failure.FREE, "problem": problem}
    status_file.write(WorkloadStatus(**about, **outcome), folder)

    def list_alarms() -> list[bool]:
        assert main(["describe", str(site.root)]) == 0
        views = OwnerPage(site.root).read("running"), capsys.readouterr().out
        return ["NoDataFiles" in view for view in views]

    assert list_alarms() == [True, True]
    site.send(an_offer({"round": 2, "attempt": 2}))
    assert list_alarms() == [False, False]


@pytest.mark.promise
def test_a_consent_lasts_through_its_last_day_and_no_longer(site) -> None:
    site.consents.check(an_offer(), NOW)
    today = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    page, day = OwnerPage(site.root), timedelta(days=1)
    with pytest.raises(UsageError, match="in the past"):
        page.press("allow", until=(today - day).date())
    assert f"until {today.date()}" in page.press("allow", until=today.date())
    allow = site.consents.read(NAME).spec.allow
    assert not is_expired(allow, today + day - timedelta(minutes=1))
    assert is_expired(allow, today + day)


def test_without_alone_the_table_agrees_with_the_headline(site) -> None:
    site.send(an_offer())
    scores = {"initial": {"f1": 0.8, "accuracy": 0.8}, "together": {"f1": 0.7, "accuracy": 0.81}}
    site.end(**scores, records={"initial": 100, "together": 100})
    said = site.read("results")
    assert said.lower().count("too close to tell") == 2
    assert "unknown" not in said
    assert "Alone" not in said


@pytest.mark.parametrize("has_joined", [False, True])
def test_a_stopped_agent_comes_with_its_command(site, has_joined: bool) -> None:
    site.consents.check(an_offer(), NOW)
    (site.root / "sent").mkdir(exist_ok=True)
    if has_joined:
        join_options.write(site.root, join_options.JoinOptions(url="https://fed.example.org"))
    said = site.read()
    assert f"fedtrain site run --out {site.root}" in said
    assert ("--scripts" in said) != has_joined


@pytest.fixture
def export(tmp_path):
    (folder := tmp_path / "tickets").mkdir()
    rows = (f"text {n},{('cards', 'loans')[n % 2]},{n + 1}\n" for n in range(160))
    (folder / "export [1].csv").write_text("".join(["Message,Queue,customer_no\n", *rows]))
    return folder / "export [1].csv"


@pytest.mark.processes
@pytest.mark.smoke
def test_a_single_table_is_chosen_instead_of_renamed_and_split(site, export) -> None:
    work = a_ticket_recipe(budget=None)
    site.consents.check(work, NOW)
    page = OwnerPage(site.root)
    with pytest.raises(FieldError, match="lacks train") as caught:
        page.press("allow", data=export.parent)
    assert caught.value.field == "file"
    assert f"Choose: {export.name}" in page.read()
    page.press("allow", file=export.name)
    decision = site.consents.check(work, NOW)
    assert not decision.blockers
    args = build_process_workload(work, decision.consent.spec.give).trainer.args
    files = [word for word in args if word.startswith(("--files", "--test-files", "--hold-out"))]
    assert files == ["--files=export [[]1].csv", "--hold-out=0.2"]


def test_a_file_needs_a_plain_name_and_an_agent_that_knows_it(site, capsys, monkeypatch) -> None:
    site.consents.check(a_ticket_recipe(budget=None), NOW)
    answers(monkeypatch, "y\n")
    command = ["consent", NAME, f"--out={site.root}"]
    assert main([*command, "--file=../other/export.csv"]) == 1
    context = site.consents.read(NAME).status.context
    site.consents.update_status(NAME, context=context.replace(can_set_file=None))
    assert main([*command, "--file=export.csv"]) == 1
    assert "upgrade" in capsys.readouterr().err
    assert site.consents.read(NAME).spec.allow is None
