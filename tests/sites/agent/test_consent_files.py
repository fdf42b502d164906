"""The owner of the data answers requests for consent on a terminal, by `fedtrain consent`, or with
an editor.
"""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml

from fedoperator.cli import main
from fedoperator.common.errors import UsageError
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent import yaml_file
from tests.support.sites.blocker_lines import why_no_consent, why_not_ready
from tests.support.sites.consent_answers import NAME, answers
from tests.support.sites.offers import NOW, an_offer

pytestmark = pytest.mark.promise

LATER = NOW + timedelta(days=400)


@pytest.fixture
def consents(tmp_path: Path) -> FileConsentStore:
    return FileConsentStore(tmp_path / "consents", "hospital-a")


def file_of(consents: FileConsentStore) -> Path:
    return consents.folder / f"{NAME}.yaml"


def document_of(consents: FileConsentStore) -> dict[str, Any]:
    return yaml.safe_load(file_of(consents).read_text())


def edit(consents: FileConsentStore, old: str, new: str) -> None:
    """Change the consent file in place, as some editors do."""
    text = file_of(consents).read_text()
    assert old in text
    file_of(consents).write_text(text.replace(old, new, 1))


def consent(consents: FileConsentStore, *options: str) -> int:
    return main.main(["consent", NAME, "--out", str(consents.folder.parent), *options])


def test_a_first_request_waits_in_a_file(consents: FileConsentStore) -> None:
    answer = consents.check(an_offer(), NOW)
    assert why_no_consent(answer) == ["the data owner has not answered this request"]
    document = document_of(consents)
    assert document["metadata"] == {"name": NAME}
    assert document["status"]["state"] == "Asked"
    assert document["status"]["asked"]["command"] == ["torchrun", "train.py"]
    assert consents.folder.stat().st_mode & 0o077 == 0


def test_the_request_can_be_copied_to_allow_it(consents: FileConsentStore) -> None:
    consents.check(an_offer(), NOW)
    document = document_of(consents)
    document["spec"] = {"allow": document["status"]["asked"]}
    file_of(consents).write_text(yaml.safe_dump(document))
    answer = consents.check(an_offer(), NOW)
    assert why_no_consent(answer) == []
    assert document_of(consents)["status"]["state"] == "Allowed"


def test_a_file_is_written_only_if_something_changes(consents: FileConsentStore) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    consents.check(an_offer(), NOW)
    before = yaml_file.load(file_of(consents)).version
    for number in range(4, 7):
        task = {"round": number, "output": f"updates/hospital-a/{number}/1"}
        assert why_no_consent(consents.check(an_offer(task), NOW)) == []
        assert why_no_consent(FileConsentStore(consents.folder).check(an_offer(task), NOW)) == []
    assert yaml_file.load(file_of(consents)).version == before


@pytest.mark.thorough
def test_a_request_that_differs_in_many_variables_is_written_once(
    consents: FileConsentStore,
) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    many = an_offer(env=[{"name": f"V{n}", "value": "x" * 8192} for n in range(128)])
    assert len(why_no_consent(consents.check(many, NOW))) == 64
    before = yaml_file.load(file_of(consents)).version
    assert len(why_no_consent(consents.check(many, NOW))) == 64
    assert yaml_file.load(file_of(consents)).version == before


def test_comments_of_the_owner_stay(consents: FileConsentStore) -> None:
    consents.check(an_offer(), NOW)
    edit(
        consents, "spec: {}", "# Approved by the board.\nspec:\n  give: {env: {PART: '3'}}  # ours"
    )
    consents.check(an_offer({"uid": "5f0c1d2e-0000"}), NOW)
    text = file_of(consents).read_text()
    assert "# Approved by the board.\nspec:\n  give: {env: {PART: '3'}}  # ours\nstatus:" in text
    assert "training: 5f0c1d2e-0000" in text


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("spec: {}", "spec: {alow: {}}", "line 8: spec.alow: no such field; did you mean allow?"),
        ("spec: {}", "spec:\n  give:\n    env: {HOME: x}", "line 10: spec.give.env: "),
        (
            "spec: {}",
            "spec:\n\tgive: {}",
            "is not valid YAML at line 9, column 1: a tab; indent with",
        ),
        ("kind: FederatedConsent", "kind: Consent", 'line 5: kind: "Consent" is not Federated'),
        ("spec: {}", "spec: {refuse: 4f0c1d2e}\nspec: {}", "at line 9, column 1: spec is given"),
    ],
)
def test_a_mistake_is_named_with_its_line(
    consents: FileConsentStore, old: str, new: str, expected: str
) -> None:
    consents.check(an_offer(), NOW)
    edit(consents, old, new)
    text = file_of(consents).read_text()
    answer = FileConsentStore(consents.folder).check(an_offer(), NOW)
    assert why_no_consent(answer)[0] == "the consent file is invalid"
    assert expected in why_no_consent(answer)[1]
    assert why_no_consent(answer)[1].startswith(f"{NAME}.yaml")
    assert file_of(consents).read_text() == text
    with pytest.raises(UsageError, match="line"):
        consents.read(NAME)


@pytest.mark.parametrize(
    "content", [b"", b"[]", b"\xff\xfe\x00", b"a: 1\n---\nb: 1", b"x" * 2**22 + b"x"]
)
def test_a_file_without_a_consent_is_refused(consents: FileConsentStore, content: bytes) -> None:
    consents.check(an_offer(), NOW)
    file_of(consents).write_bytes(content)
    assert len(why_no_consent(FileConsentStore(consents.folder).check(an_offer(), NOW))) == 2
    assert file_of(consents).read_bytes() == content


def test_a_deleted_file_withdraws_the_consent(
    consents: FileConsentStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    assert why_no_consent(consents.check(an_offer(), NOW)) == []
    file_of(consents).unlink()
    # The consent stays valid for a moment, because an editor may be replacing the consent file.
    assert why_no_consent(consents.check(an_offer(), NOW)) == []
    assert not file_of(consents).exists()
    monkeypatch.setattr("fedoperator.sites.records.consent.folder.EDIT_GRACE", 0.0)
    assert len(why_no_consent(consents.check(an_offer(), NOW))) == 1
    assert document_of(consents)["status"]["state"] == "Asked"


def test_a_consent_is_over_after_its_time(consents: FileConsentStore) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    consents.check(an_offer(), NOW)
    (sentence,) = why_no_consent(
        consents.check(an_offer(), datetime.now(UTC) + timedelta(days=366))
    )
    assert sentence.startswith("until: the consent expired at ")
    assert document_of(consents)["status"]["state"] == "Over"


def test_a_changed_request_is_asked_again_and_says_what_changed(
    consents: FileConsentStore, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    changed = an_offer(args=["--all"])
    consents.check(changed, NOW)
    answers(monkeypatch, "y\n")
    consents.prompt(changed)
    question = " ".join(capsys.readouterr().out.split())  # it wraps long lines
    assert 'args: the request has ["--all"], but the consent allows ["--part", "0"]' in question
    assert why_no_consent(consents.check(changed, NOW)) == []
    assert len(why_no_consent(consents.check(an_offer(), NOW))) == 1


def test_a_refused_training_is_not_asked_for_again(
    consents: FileConsentStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    consents.check(an_offer(), NOW)
    answers(monkeypatch, "\n")
    consents.prompt(an_offer())
    for offer in (an_offer(), an_offer(args=["--all"])):
        answer = consents.check(offer, NOW)
        assert why_no_consent(answer) == ["the data owner has refused this training"]
        assert answer.consent is not None
        assert answer.consent.status.state == "Refused"
    answer = consents.check(an_offer({"uid": "5f0c1d2e-0000"}), NOW)
    assert answer.consent is not None
    assert answer.consent.status.state == "Asked"


def test_a_changed_request_stays_in_the_file_while_older_work_continues(
    consents: FileConsentStore,
) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    consents.check(an_offer(), NOW)
    changed = an_offer(args=["--all"])
    for _ in range(2):
        assert len(why_no_consent(consents.check(changed, NOW))) == 1
        assert why_no_consent(consents.check(an_offer(), NOW, is_newest=False)) == []
        assert document_of(consents)["status"]["asked"]["args"] == ["--all"]


def test_a_declined_change_keeps_the_earlier_consent(
    consents: FileConsentStore, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    changed = an_offer(args=["--all"])
    consents.check(changed, NOW)
    answers(monkeypatch, "n\ny\n")
    consents.prompt(changed)
    consents.prompt(changed)  # the second `ask` asks nothing, so the answer y stays unread
    assert len(why_no_consent(consents.check(changed, NOW))) == 1
    assert why_no_consent(consents.check(an_offer(), NOW)) == []
    answers(monkeypatch, "\n")
    assert consent(consents) == 0
    assert "keeps its present consent" in capsys.readouterr().out
    assert why_no_consent(consents.check(an_offer(), NOW)) == []


def test_a_closed_terminal_answers_nothing(
    consents: FileConsentStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    consents.check(an_offer(), NOW)
    before = file_of(consents).read_text()
    answers(monkeypatch, "")
    consents.prompt(an_offer())
    answers(monkeypatch, "y\n")
    consents.prompt(an_offer())
    assert file_of(consents).read_text() == before


def test_texts_of_the_coordinator_stay_texts(
    consents: FileConsentStore, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    hostile = "\x1b[2J\u202ex\n  image       none\r\x9b1m"
    offer = an_offer(
        {"parameters": {"x\nAllow? [y/N] y": 1}},
        args=[hostile],
        env=[{"name": "A", "value": hostile}],
    )
    consents.check(offer, NOW)
    answers(monkeypatch, "n\n")
    consents.prompt(offer)
    said = capsys.readouterr().out
    assert all(line.isprintable() for line in said.split("\n"))
    (command,) = (line for line in said.split("\n") if line.startswith("  Command"))
    assert command.endswith(r'train.py "\u001b[2J\u202ex\n  image       none\r\u009b1m"')
    assert sum(line.lower().startswith("  image") for line in said.split("\n")) == 1


def test_the_command_allows_with_data_and_date(
    consents: FileConsentStore,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    consents.check(an_offer(), NOW)
    answers(monkeypatch, "y\n")
    assert consent(consents, "--data", str(tmp_path), "--until", "2999-06-30") == 0
    said = capsys.readouterr().out
    assert "Allow? [y/N] " in said
    assert said.endswith(f"{NAME} is allowed until 2999-06-30\n")
    answer = consents.check(an_offer(), NOW)
    assert why_no_consent(answer) == []
    assert answer.consent is not None
    assert answer.consent.spec.give.env == {"DATA": str(tmp_path)}


def test_the_command_refuses_without_a_question(
    consents: FileConsentStore, capsys: pytest.CaptureFixture[str]
) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    assert consent(consents, "--refuse") == 0
    assert capsys.readouterr().out.startswith(f"{NAME} is refused\nWork that has not been sent is")
    assert why_no_consent(consents.check(an_offer(), NOW)) == [
        "the data owner has refused this training"
    ]


def test_the_command_names_the_requests_that_exist(
    consents: FileConsentStore, capsys: pytest.CaptureFixture[str]
) -> None:
    assert consent(consents) == 1
    assert "has no request 'digits.hospital-a'; its requests: none" in capsys.readouterr().err
    consents.check(an_offer({"participant": "bank-b"}), NOW)
    assert consent(consents, "--refuse") == 1
    assert "its requests: digits.bank-b" in capsys.readouterr().err


@pytest.mark.parametrize("until", ["2020-01-01", "soon"])
def test_the_command_refuses_a_wrong_date(consents: FileConsentStore, until: str) -> None:
    with pytest.raises(SystemExit) as ended:
        consent(consents, "--until", until)
    assert ended.value.code == 2


def test_the_command_refuses_a_missing_folder(
    consents: FileConsentStore, capsys: pytest.CaptureFixture[str]
) -> None:
    consents.check(an_offer(), NOW)
    assert consent(consents, "--data", "no") == 1
    assert "--data 'no' is not a folder; name an existing one" in capsys.readouterr().err


def test_outputs_that_left_are_counted(consents: FileConsentStore) -> None:
    consents.check(an_offer(), NOW)
    consents.allow(an_offer())
    consents.count_upload(an_offer(), 100, NOW)
    consents.check(an_offer(), NOW)
    consents.count_upload(an_offer(), 50, LATER)
    sent = document_of(consents)["status"]["sent"]
    assert sent.pop("training") == an_offer().task.uid
    assert sent == {"updates": 2, "bytes": 150, "last": "2028-01-24T00:00:00Z"}
    assert why_no_consent(consents.check(an_offer(), NOW)) == []


def test_an_answer_on_the_terminal_does_not_replace_a_newer_answer(consents, monkeypatch, capsys):
    consents.check(an_offer(), NOW)

    def late(_prompt: str) -> str:
        """Answer as `fedtrain consent --data` does, while the agent's question waits."""
        document = document_of(consents)
        allow, give = document["status"]["asked"], {"env": {"DATA": "/data"}}
        file_of(consents).write_text(
            yaml.safe_dump({**document, "spec": {"allow": allow, "give": give}})
        )
        return "y"

    monkeypatch.setattr("builtins.input", late)
    consents.prompt(an_offer())
    assert document_of(consents)["spec"]["give"] == {"env": {"DATA": "/data"}}
    assert f"the consent {NAME} has a newer answer" in capsys.readouterr().out


def test_a_site_signs_for_the_roster_that_it_has_accepted(tmp_path) -> None:
    signed, plain = an_offer({"roster": "9" * 32}), an_offer()
    for own, offer, says in (
        (None, signed, "the training needs signed updates"),
        ("9" * 32, plain, "the training has no roster"),
        (
            "7" * 32,
            signed,
            f"the training has the roster {'9' * 32}, but the site accepted {'7' * 32}",
        ),
        ("9" * 32, signed, None),
        (None, plain, None),
    ):
        consents = FileConsentStore(tmp_path / f"{own}{says}"[:50], allow_all=True, roster=own)
        answer = consents.check(offer, NOW)
        assert why_no_consent(answer) == []
        assert len(why_not_ready(answer)) == (says is not None)
        assert all(one.startswith(says) for one in why_not_ready(answer))
        state = document_of(consents)["status"]["state"]
        assert state == ("Allowed" if says is None else "Asked")
