"""Consents that released versions wrote keep their meaning.

Each folder of `released_consents` was written by the code of that commit: its consent store allowed
the offer next to the consent, and counted two uploads of 1,000 and 234 bytes.
"""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.api.consent_settings import Person
from fedoperator.protocol.offers import Offer
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.agent.runner.workloads import build_process_workload
from fedoperator.sites.records.audit import decisions
from fedoperator.sites.records.consent.recipe_command import find_person
from tests.support.sites.blocker_lines import why_no_consent, why_not_ready
from tests.support.sites.offers import NOW

pytestmark = pytest.mark.promise

RELEASED = Path(__file__).with_name("released_consents")


@pytest.mark.parametrize(
    ("commit", "training", "person"),
    [
        ("5cb97011", "script", None),
        ("216ec15e", "script", None),
        ("216ec15e", "column", Person(column="mrn")),
        ("216ec15e", "statement", Person(one_record_each=True)),
        ("8316e6ec", "script", None),
        ("8316e6ec", "column", Person(column="mrn")),
    ],
)
def test_it_covers_the_same_tasks_with_the_same_totals(tmp_path, commit, training, person) -> None:
    consents, name = FileConsentStore(tmp_path / "consents"), f"{training}.north"
    shutil.copytree(RELEASED / commit, consents.folder)
    offer = Offer.from_document(
        json.loads((consents.folder / f"{training}.offer.json").read_text())
    )
    before = consents.read(name).spec

    decision = consents.check(offer, NOW)
    assert (list(why_no_consent(decision)), list(why_not_ready(decision))) == ([], [])
    spec, sent = consents.read(name).spec, consents.read(name).status.sent
    assert spec == before
    assert (sent.updates, sent.bytes, sent.last) == (2, 1234, NOW)
    assert find_person(spec) == person
    started = build_process_workload(offer, spec.give).trainer
    assert (started.command, started.args) == (offer.trainer.command, offer.trainer.args)

    args = [*offer.trainer.args, "--column=patient=visit_id"]
    other = consents.check(replace(offer, trainer=offer.trainer.replace(args=args)), NOW)
    assert [violation.partition(":")[0] for violation in why_no_consent(other)] == ["args"]


@pytest.mark.parametrize(
    "file", sorted(RELEASED.glob("*/*.entry.json")), ids=lambda f: f"{f.parent.name}-{f.stem}"
)
def test_the_audit_log_does_not_take_it_for_changed(file: Path) -> None:
    entry = json.loads(file.read_text())
    folder, name = file.parent, decisions.name_consent(entry)
    assert decisions.list_changes(name, FileConsentStore(folder).read(name).spec, entry) == []
