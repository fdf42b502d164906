"""A running agent follows `fedtrain keys accept`, and a request warns of another roster."""

from pathlib import Path

import pytest

from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent import prompt, roster_check, specs
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.sites.blocker_lines import why_not_ready
from tests.support.sites.offers import NOW, an_offer

pytestmark = pytest.mark.promise

KEYS = [SecretKey.generate(name) for name in ("hospital-a", "north", "south", "delta")]
OLD, NEW = (Roster.from_keys([key.public for key in KEYS[:n]], (), 3, None) for n in (3, 4))


@pytest.mark.thorough
def test_a_new_roster_is_taken_up_and_a_broken_file_is_not(tmp_path: Path) -> None:
    folder, said = tmp_path / "identity", []
    write_identity(ParticipantIdentity(KEYS[0], OLD), folder)
    identity = roster_check.IdentityFolder(folder)
    consents = FileConsentStore(
        tmp_path / "consents", allow_all=True, identity=identity, log=said.append
    )
    old, new = (
        an_offer({"roster": r.fingerprint, "training": f"t{len(r.keys)}"}) for r in (OLD, NEW)
    )
    assert [bool(why_not_ready(consents.check(one, NOW))) for one in (old, new)] == [False, True]
    write_identity(ParticipantIdentity(KEYS[0], NEW), folder)
    assert [bool(why_not_ready(consents.check(one, NOW))) for one in (old, new)] == [True, False]
    (folder / "roster.json").write_text("{")
    assert [bool(why_not_ready(consents.check(one, NOW))) for one in (old, new)] == [True, False]
    taken, broken = said
    assert NEW.fingerprint in taken
    assert "is not a roster" in broken


@pytest.mark.parametrize(
    "own", [None, OLD.fingerprint, NEW.fingerprint], ids=["none", "old", "new"]
)
@pytest.mark.parametrize("wanted", [None, NEW.fingerprint], ids=["unsigned", "signed"])
def test_the_question_warns_of_a_roster_that_the_site_will_refuse(tmp_path, own, wanted) -> None:
    consents = FileConsentStore(tmp_path / "consents", roster=own)
    consent = consents.check(an_offer({"roster": wanted}), NOW).consent
    lines = prompt.format_request(consent, specs.allow_spec(consent, NOW), "a")
    assert ("will run nothing" in " ".join(" ".join(lines).split())) == (own != wanted)
