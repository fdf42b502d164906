"""The question has what the owner needs to judge a request, whatever the coordinator writes."""

import json
import re
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.api import recipe
from fedoperator.protocol.notices import TrainingNotice
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.roster_terms import RosterTerms
from fedoperator.sites.agent.consent.context import Coordinator, with_context
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent import layout, prompt, specs
from fedoperator.sites.records.consent.coverage import Consent
from fedtrain.contract import Role
from tests.support.sites.blocker_lines import why_no_consent
from tests.support.sites.consent_answers import NAME, answers
from tests.support.sites.offers import NOW, an_offer

pytestmark = pytest.mark.promise

ROSTER = "9" * 32
SEALED = {"roster": ROSTER, "sealing": {"holders": ["north", "south"]}}


@pytest.fixture
def consents(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FileConsentStore:
    monkeypatch.delenv("DATA", raising=False)
    return FileConsentStore(tmp_path / "consents", "hospital-a")


def rows_of(lines: list[str]) -> dict[str, str]:
    """The text of each labeled row, on one line."""
    rows = re.findall(r"^  (\S.{10}) (.*(?:\n {14}.*)*)", "\n".join(lines), re.MULTILINE)
    return {label.strip(): " ".join(text.split()) for label, text in rows}


def question(consents: FileConsentStore, offer: Offer) -> list[str]:
    consents.check(offer, NOW)
    consent = consents.read(NAME)
    return prompt.format_request(consent, specs.allow_spec(consent, NOW), "a", flags="--out x")


def test_it_shows_coordinator_rounds_budget_and_how_to_try(consents: FileConsentStore) -> None:
    offer = an_offer({"budget": {"epsilon": 3.0000001, "delta": 1e-5, "rounds": 5}})
    notice = TrainingNotice(
        uid=offer.task.uid, name="digits", phase="Running", round=3, rounds=7, participants=("a",)
    )
    assert rows_of(question(consents, offer))["Rounds"].startswith("5 planned")
    consents.coordinator = Coordinator("https://fed.example.org", lambda: {notice.uid: notice})
    lines = question(consents, offer)
    rows = rows_of(lines)
    assert rows["Coordinator"] == "https://fed.example.org"
    assert rows["Rounds"].startswith("7 planned")
    assert "add at most epsilon 3.0000001" in rows["Privacy"]
    assert "no ledger here" in rows["Ledger"]
    assert rows["Sends"].startswith("updates of all tensors except head.*, norm")
    assert any(f"fedtrain site check {NAME} --out x" in line for line in lines)


@pytest.mark.parametrize(
    ("task", "own", "expected"),
    [
        ({}, None, "unsigned, without secure aggregation"),
        ({"roster": ROSTER}, None, "signed, without secure aggregation"),
        ({"roster": ROSTER, "role": Role.INIT}, None, "signed, with secure aggregation only if"),
        (SEALED, None, "signed, with secure aggregation, says the coordinator"),
        (SEALED, [], "signed, without secure aggregation"),  # the site's own roster knows better
        (
            {"roster": ROSTER, "role": Role.INIT},
            ["north", "south"],
            "signed, with secure aggregation:",
        ),
    ],
)
def test_it_says_whether_updates_are_sealed(consents, task, own, expected) -> None:
    if own is not None:
        consents.roster, consents.terms = ROSTER, RosterTerms(holders=tuple(own))
    assert rows_of(question(consents, an_offer(task)))["Updates"].startswith(expected)


def test_it_shows_the_files_and_columns_of_a_recipe(consents: FileConsentStore) -> None:
    data = {"files": ["a b.csv", "*.jsonl"], "holdOut": 0.1}
    data["columns"] = {"prompt": "Größe", "patient": "mrn"}
    arguments = recipe.Recipe(name="SFT", data=data).build_arguments(None, lora=True)
    rows = rows_of(
        question(consents, an_offer(command=recipe.build_command("SFT"), args=arguments))
    )
    assert rows["Files"].startswith('"a b.csv", *.jsonl to train; a share of 0.1')
    assert rows["Columns"] == '"Größe" as prompt, completion as completion'
    assert rows["Person"] == "the column mrn identifies a person (the coordinator's guess)"
    sly = an_offer(command=recipe.build_command("SFT"), args=[*arguments, "--file", "secret.csv"])
    rows = rows_of(question(consents, sly))
    assert "Files" not in rows
    assert rows["Command"].endswith("--file secret.csv")


@pytest.mark.parametrize("columns", [40, 80, 200])
def test_no_text_reaches_the_labels_or_pushes_the_facts_away(consents, monkeypatch, columns):
    monkeypatch.setenv("COLUMNS", str(columns))
    plain = question(consents, an_offer(env=[{"name": "A", "value": "a"}]))
    fake = "".join(f"{' ' * n}\n  Data        /srv/harmless\u3164\u4e2d" for n in range(40))
    hostile = an_offer(
        {"parameters": {fake[:200]: 1}},
        image=f"x\r  Data  y @sha256:{'4' * 64}",
        args=[fake, "x" * 4096, "中" * 200],
        env=[{"name": "A", "value": fake}],
    )
    lines = question(consents, hostile)
    rows = [line for line in lines if line.startswith("  ")]
    assert any("中" * 10 in line for line in rows)
    rows = [line.replace("中", "xx") for line in rows]  # it is two columns wide
    assert all(len(line) <= columns and line.isascii() and line.isprintable() for line in rows)
    labels = [[one[:14] for one in text if re.match(r"  \S", one)] for text in (plain, lines)]
    assert labels[0] == labels[1]
    assert "scroll up" in lines[-2]
    assert not any("harmless" in line for line in lines[-20:])


@given(st.text(st.characters()))
def test_a_quoted_text_can_be_read_back_exactly(text: str) -> None:
    shown = layout.quote(text)
    assert shown.isprintable()
    # JSON joins two halves of a surrogate pair, so compare both as JSON.
    assert shown == text or json.dumps(json.loads(shown)) == json.dumps(text)
    assert shown != text or not re.search(r'[\s",\\]', text)


def test_the_answer_can_name_the_data_folder(consents, tmp_path, monkeypatch, capsys) -> None:
    (data := tmp_path / "ct scans").mkdir()
    consents.check(an_offer(), NOW)
    answers(monkeypatch, f"y {tmp_path}/missing\n{data}\nyes '{data}'\n")
    consents.prompt(an_offer())
    said = capsys.readouterr().out
    assert "is not a folder" in said
    assert said.count("Allow? [y/N]") == 3
    assert consents.read(NAME).spec.give.env == {"DATA": str(data)}
    assert not why_no_consent(consents.check(an_offer(), NOW))


@pytest.mark.parametrize("allow_all", [False, True])
def test_a_new_training_is_said_to_keep_the_data(
    consents, tmp_path, monkeypatch, capsys, allow_all
):
    consents.check(an_offer(), NOW)
    answers(monkeypatch, f"y {tmp_path}\ny\n")
    consents.prompt(an_offer())
    assert "earlier training" not in rows_of(question(consents, an_offer(args=["x"])))["Data"]
    capsys.readouterr()
    new, consents.allow_all = an_offer({"uid": "5f0c1d2e-0000"}), allow_all
    if why_no_consent(consents.check(new, NOW)):
        consents.prompt(new)
    said = " ".join(capsys.readouterr().out.replace("\\\n" + " " * 14, "").split())
    assert f"{tmp_path}, kept from an earlier training" in said
    assert consents.check(new, NOW).consent.spec.give.env == {"DATA": str(tmp_path)}


def test_it_says_who_has_chosen_the_data_folder(consents, monkeypatch) -> None:
    assert rows_of(question(consents, an_offer()))["Data"] == "no folder is set"
    monkeypatch.setenv("DATA", "/srv/own")
    assert rows_of(question(consents, an_offer()))["Data"].startswith("/srv/own, from $DATA")
    theirs = an_offer(env=[{"name": "DATA", "value": "/etc"}])
    assert rows_of(question(consents, theirs))["Data"] == "/etc, which the coordinator has chosen"


def test_key_holders_are_remembered_for_one_training_only() -> None:
    offer = an_offer(SEALED)
    consent = Consent(name=NAME).with_request(offer, NOW, [])
    consent = with_context(consent, Coordinator().describe(offer, consent))
    later = an_offer({"roster": ROSTER, "role": Role.EVALUATE})
    assert Coordinator().describe(later, consent).key_holders == ["north", "south"]
    other = replace(later, task=replace(later.task, uid="5f0c1d2e-0000"))
    assert Coordinator().describe(other, consent).key_holders is None


def test_a_key_holder_that_is_no_name_is_shown_as_text(consents: FileConsentStore) -> None:
    offer = an_offer({"roster": ROSTER, "sealing": {"holders": ["\ud800\x1b" * 200]}})
    offer = Offer.from_document(offer.to_document())
    assert "ud800" in rows_of(question(consents, offer))["Updates"]


@pytest.mark.parametrize("task", [{}, SEALED])
def test_it_names_openings_only_with_a_roster(consents: FileConsentStore, task) -> None:
    tasks = rows_of(question(consents, an_offer(task)))["Tasks"]
    assert tasks.startswith("train; if asked, ")
    assert "train alone" in tasks
    assert ("masked sums" in tasks) == bool(task)


@pytest.mark.parametrize(("args", "sent"), [([], "all tensors"), (["--lora"], "the adapter")])
def test_it_says_whether_a_recipe_sends_only_its_adapter(consents, args, sent) -> None:
    offer = an_offer(command=recipe.build_command("SFT"), args=args)
    assert rows_of(question(consents, offer))["Sends"].startswith(f"updates of {sent}")
