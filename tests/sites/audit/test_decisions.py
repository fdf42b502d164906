"""The log has each decision of the owner once, however it was made."""

from pathlib import Path

import pytest
import yaml

from fedoperator.api.consent import ConsentSpec
from fedoperator.sites.records.audit import decisions
from fedoperator.sites.records.audit.decisions import CHANGED, GIVEN, REFUSED, WITHDRAWN
from tests.support.sites.audit_logs import Site, read_entries, read_events, site_log
from tests.support.sites.offers import NOW, PINNED, an_offer

pytestmark = pytest.mark.promise

NAME, UID = "digits.hospital-a", an_offer().task.uid
LATER = an_offer({"uid": "5a5a5a5a-0000"})


@pytest.fixture
def site(tmp_path: Path) -> Site:
    made = Site(tmp_path)
    made.consents.check(an_offer(), NOW)
    made.poll()
    made.consents.allow(an_offer())
    made.poll()
    return made


def edit(site: Site, **spec: object) -> None:
    file = site.root / "consents" / f"{NAME}.yaml"
    document = yaml.safe_load(file.read_text())
    document["spec"] |= spec
    file.write_text(yaml.safe_dump(document))


def settle(site: Site) -> list[str]:
    """The events after a poll, which neither another poll nor a restart adds to."""
    site.poll()
    events = read_events(site.root)
    site.poll()
    site.restart()
    site.poll()
    assert read_events(site.root) == events
    assert site_log(site.root, "--verify") == 0
    return events


def test_a_consent_is_recorded_with_its_terms(site: Site) -> None:
    assert settle(site) == [GIVEN]
    (entry,) = read_entries(site.root, GIVEN)
    assert (entry["uid"], entry["allow"]["image"]) == (UID, PINNED)


def test_an_edit_is_recorded_without_the_values_of_variables(site: Site, capsys) -> None:
    edit(site, give={"env": {"DATA": "/srv/ct", "TOKEN": "first-secret"}})
    assert site_log(site.root) == 0
    assert "has not recorded yet" in capsys.readouterr().err
    site.poll()
    edit(site, give={"env": {"DATA": "/srv/ct", "TOKEN": "another-secret"}})
    site.poll()
    edit(site, leaves={"metrics": ["loss"]})
    assert settle(site) == [GIVEN, CHANGED, CHANGED, CHANGED]
    changed = [entry["changed"] for entry in read_entries(site.root, CHANGED)]
    assert changed == [["give.env"], ["give.env"], ["leaves.metrics"]]
    assert "/srv/ct" in site.file.read_text()
    assert "secret" not in site.file.read_text()


@pytest.mark.parametrize("reason", ["refused", decisions.DELETED, decisions.INVALID])
def test_each_way_to_withdraw_is_recorded(site: Site, reason: str, monkeypatch) -> None:
    monkeypatch.setattr("fedoperator.sites.records.consent.folder.EDIT_GRACE", 0)
    if reason == "refused":
        site.consents.save(NAME, ConsentSpec(refuse=UID))
    elif reason == decisions.DELETED:
        (site.root / "consents" / f"{NAME}.yaml").unlink()
    else:
        edit(site, allow="everything")
    assert settle(site) == [GIVEN, WITHDRAWN]
    assert read_entries(site.root, WITHDRAWN)[0]["reason"] == reason


def test_an_editor_that_replaces_the_file_withdraws_nothing(site: Site, monkeypatch) -> None:
    monkeypatch.setattr("fedoperator.sites.records.consent.folder.EDIT_GRACE", 3600)
    file = site.root / "consents" / f"{NAME}.yaml"
    backup = file.rename(site.root / "backup")
    site.poll()
    backup.rename(file)
    assert settle(site) == [GIVEN]


def test_a_new_training_of_the_same_name_has_its_own_decisions(site: Site) -> None:
    site.consents.check(LATER, NOW)
    site.consents.save(NAME, ConsentSpec(refuse=LATER.task.uid))
    assert settle(site) == [GIVEN, REFUSED]
    assert read_entries(site.root, REFUSED)[0]["replaces"] == UID
    site.consents.allow(LATER)
    assert settle(site) == [GIVEN, REFUSED, GIVEN]


def test_a_consent_to_the_next_training_of_the_same_name_withdraws_nothing(site: Site) -> None:
    site.consents.check(LATER, NOW)
    site.consents.allow(LATER)
    assert settle(site) == [GIVEN, GIVEN]
    assert read_entries(site.root, GIVEN)[1]["replaces"] == UID


def test_a_task_is_recorded_once_even_if_it_takes_several_tries_to_start(site: Site) -> None:
    consent = site.consents.read(NAME)
    for _ in range(2):
        with pytest.raises(TimeoutError), site.recorder.record_task(an_offer(), consent):
            raise TimeoutError
    with site.recorder.record_task(an_offer(), consent):
        assert read_events(site.root) == [GIVEN, "task"]
    with site.recorder.record_task(an_offer(), consent):
        assert read_events(site.root) == [GIVEN, "task", "task"]
