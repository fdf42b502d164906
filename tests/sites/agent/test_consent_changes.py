"""A request says what has changed since the owner's last consent, and keeps what they gave."""

from datetime import timedelta
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.api import recipe
from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_permissions import Permissions
from fedoperator.cli import main
from fedoperator.protocol.offers import Offer
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.consent import changes, earlier, layout, script_changes
from fedoperator.sites.records.consent.coverage import Consent, consent_name
from fedoperator.sites.records.consent.script_copies import FILE_LIMIT, ScriptCopies
from fedoperator.sites.records.consent.script_digests import SiteScripts
from tests.support.sites.blocker_lines import why_no_consent
from tests.support.sites.consent_answers import NAME, answers, on_a_terminal
from tests.support.sites.offers import NOW, a_consent, an_offer

pytestmark = pytest.mark.promise

AGAIN = {"uid": "5f0c1d2e-0000"}
RENAMED = {"uid": "5f0c1d2e-0000", "training": "more"}
BUDGET = {"epsilon": 3, "delta": 1e-5}
SEALED = {"roster": "9" * 32, "sealing": {"holders": ["north", "south"]}}
BASE = {"hub": "a/b", "commit": "1" * 40, "digest": f"sha256:{'2' * 64}", "size": 1}


class Site:
    """An agent's consents, and an owner who answers with `fedtrain consent`."""

    def __init__(self, folder: Path, capsys, monkeypatch) -> None:
        self.script, self.out = folder / "train.py", folder / "out"
        self.script.write_text("import torch\nlr = 0.1\n")
        scripts = SiteScripts(folder, self.out)
        self.consents = FileConsentStore(self.out / "consents", scripts=scripts)
        self._capsys, self._monkeypatch = capsys, monkeypatch

    def answer(self, offer: Offer, *flags: str, word: str = "y", now=NOW) -> str:
        self.consents.check(offer, now)
        self._monkeypatch.setattr("builtins.input", lambda _: word)
        said = self.run("consent", consent_name(offer), *flags)
        self.consents.check(offer, now)
        return said

    def run(self, *words: str) -> str:
        assert main.main([*words, f"--out={self.out}"]) == 0
        return " ".join(self._capsys.readouterr().out.split())

    def compare(self, offer: Offer) -> changes.Changes:
        consent = self.consents.check(offer, NOW).consent
        last = earlier.find(consent, self.consents.read_all().values())
        return changes.compare(consent, last, self.out)


@pytest.fixture
def site(tmp_path, capsys, monkeypatch) -> Site:
    monkeypatch.delenv("DATA", raising=False)
    answers(monkeypatch, "")
    return Site(tmp_path, capsys, monkeypatch)


@pytest.mark.thorough
@pytest.mark.parametrize("task", [{}, AGAIN, RENAMED], ids=["running", "again", "renamed"])
def test_a_changed_script_is_named_with_its_difference(site, task, capsys) -> None:
    assert "since your last consent" not in site.answer(an_offer())
    site.script.write_text("import torch\nlr = 0.5\n")
    second = an_offer(task)
    site.consents.check(second, NOW)
    described = site.run("describe", consent_name(second))
    site.consents.prompt(second)  # the agent's own question
    asked = " ".join(capsys.readouterr().out.split())
    for said in (described, asked):
        assert "train.py has changed since your last consent" in said
        assert "| -lr = 0.1" in said
        assert "| +lr = 0.5" in said
        assert ("This is a new training" in said) == bool(task)
        assert "uid" not in said
    assert (f"({NAME})" in asked) == (task != AGAIN)
    assert not why_no_consent(site.consents.check(second, NOW))
    assert "since your last consent" not in site.run("describe", consent_name(second))


def test_an_unchanged_request_says_so(site) -> None:
    site.answer(an_offer())
    assert "Nothing that a consent covers has changed" in site.answer(an_offer(RENAMED))


def test_the_latest_consent_of_the_same_participant_counts(site) -> None:
    day = timedelta(days=1)
    site.answer(an_offer({"training": "z", "uid": "1" * 8}), "--until=2999-01-01", now=NOW - day)
    site.answer(an_offer())
    site.answer(an_offer({"participant": "other", "uid": "2" * 8}), now=NOW + day)
    site.answer(an_offer({"training": "refused", "uid": "3" * 8}), word="n", now=NOW + day)
    assert site.compare(an_offer(RENAMED)).since == NAME


@pytest.mark.parametrize("fate", ["never made", "forged"])
def test_only_a_true_copy_is_compared(site, fate) -> None:
    site.answer(an_offer())
    (copy,) = ScriptCopies(site.out).folder.iterdir()
    copy.unlink()
    site.script.write_text("import os\n")
    if fate == "forged":
        copy.write_text("import os\n")
    (change,) = site.compare(an_offer(RENAMED)).items
    assert change.text == "train.py has changed since your last consent."
    assert (change.diff, change.note) == ((), script_changes.NO_COPY)


def test_a_consent_without_digests_does_not_pass_for_unchanged(site) -> None:
    site.consents.save(NAME, a_consent().spec)
    assert "they may have changed" in site.answer(an_offer(RENAMED))


def test_copies_are_bounded_and_hold_no_data(site) -> None:
    folder, copies = site.script.parent, ScriptCopies(site.out).folder
    (folder / "large.py").write_text("#" * (FILE_LIMIT + 1))
    (folder / "people.json").write_text('["Erika"]')
    offer = an_offer(args=["people.json"])
    site.answer(offer)
    assert [path.read_text() for path in copies.iterdir()] == [site.script.read_text()]
    (folder / "people.json").write_text('["Max"]')
    site.script.write_text("new\n" * 1000)
    data, script = site.compare(offer).items
    assert (data.diff, len(script.diff)) == ((), script_changes.MAX_DIFF_LINES)
    assert "Only a part" in script.note
    site.answer(offer)
    assert [path.read_text() for path in copies.iterdir()] == [site.script.read_text()]


def test_a_script_cannot_hide_a_line_or_fake_a_row(site) -> None:
    site.answer(an_offer())
    site.script.write_bytes("# a\rsend()\n\x1b[2J\u202e\n\x0c  Privacy     none".encode())
    (change,) = site.compare(an_offer()).items
    assert "+send()" in change.diff
    assert all(line.isprintable() for line in change.diff)


@given(st.text(max_size=300))
def test_every_part_of_an_added_line_is_marked_and_fits(text: str) -> None:
    for line in layout.format_diff([f"+{text}"]):
        assert line.startswith(f"{'':14}| +")
        assert line.isprintable()
        assert len(line) <= 100


OTHER_VALUES = {
    "image": f"registry.example.com/digits@sha256:{'5' * 64}",
    "command": ["python", "train.py"],
    "args": ["--part", "1"],
    "env": {"SPLIT": "other"},
    "scripts": {"a.py": f"sha256:{'1' * 64}"},
    "base": BASE,
    "roles": ["Train"],
    "parameters": ["lr"],
    "tensors": {"exclude": ["norm"]},
    "counts": True,
    "budget": BUDGET,
    "shared_noise": {"sampleRate": 0.1, "rounds": 3},
    "roster": "9" * 32,
    "most": {"nodes": 3},
}


def compare(old: dict, new: dict) -> tuple[changes.Change, ...]:
    last, spec = (a_consent(**{"scripts": {}} | one) for one in (old, new))
    consent = Consent(name="more.hospital-a").with_status(asked=spec.spec.allow)
    return changes.compare(consent, last, Path("none"), spec.spec).items


@pytest.mark.parametrize("field", sorted(Permissions.model_fields.keys() - {"training", "until"}))
def test_no_field_of_a_consent_changes_unmentioned(field: str) -> None:
    usual = {"budget": BUDGET} if field == "shared_noise" else {}
    other = usual | {Permissions.model_fields[field].alias: OTHER_VALUES[field]}
    assert compare(usual, other)
    assert compare(other, usual)
    assert not compare(other, other)


@pytest.mark.parametrize(
    ("strong", "weak"),
    [
        ({"budget": BUDGET}, {}),
        ({"budget": BUDGET}, {"budget": BUDGET | {"epsilon": 3.0001}}),
        ({"budget": BUDGET}, {"budget": BUDGET | {"delta": 1e-4}}),
        ({"budget": BUDGET}, {"budget": BUDGET, "sharedNoise": OTHER_VALUES["shared_noise"]}),
        ({"roster": "9" * 32}, {}),
        ({}, {"tensors": {"exclude": ["norm"]}}),
        ({"tensors": {"include": ["a"]}}, {"tensors": {"include": ["a", "b"]}}),
        ({}, {"counts": True}),
    ],
)
def test_weaker_protection_comes_first_and_stands_out(strong: dict, weak: dict) -> None:
    assert compare(strong, weak | {"args": ["other"]})[0].is_weaker
    assert not any(change.is_weaker for change in compare(weak, strong))


@pytest.mark.parametrize("task", [AGAIN, RENAMED], ids=["again", "renamed"])
def test_dropped_sealing_is_repeated_next_to_the_prompt(site, task) -> None:
    site.answer(an_offer(SEALED))
    said = site.answer(an_offer(task | {"roster": "7" * 32}))
    assert "WARNING Updates are no longer masked" in said.partition("Expires")[2]


def a_recipe(task: dict, **fields) -> Offer:
    name = "TextClassification"
    spec = recipe.Recipe(name=name, data={"files": ["a"]}, labels=["skin", "heart"], **fields)
    arguments = spec.build_arguments(None, lora=False)
    return an_offer(task, command=recipe.build_command(name), args=arguments)


def test_a_recipe_is_compared_setting_by_setting(site) -> None:
    site.answer(a_recipe({}))
    (change,) = site.compare(a_recipe(RENAMED, freeze_base=True)).items
    assert (change.topic, change.text) == ("Recipe", "--freeze-base is now set.")


@pytest.fixture
def first(site: Site) -> ConsentSpec:
    """A consent with a data folder next to the scripts, and answers for a recipe."""
    (data := site.script.with_name("data")).mkdir()
    (data / "export.py").touch()
    flags = ("--person=mrn", "--column=text=Befund", "--map-label=Haut=skin")
    site.answer(a_recipe({}), f"--data={data}", *flags)
    return site.consents.read(NAME).spec


def test_a_second_consent_on_a_terminal_keeps_the_answers(site, first, monkeypatch) -> None:
    with on_a_terminal(monkeypatch):
        said = site.answer(second := a_recipe(RENAMED))
    assert f"Kept from your consent to {NAME}: the data, who counts as one person" in said
    assert "Nothing that a consent covers has changed" in said
    assert site.consents.read(consent_name(second)).spec.give == first.give
    assert site.consents.check(second, NOW).consent.status.state == "Allowed"


@pytest.mark.parametrize("allow_all", [False, True])
def test_an_answer_that_nobody_reads_gives_no_data_of_another_name(site, first, allow_all) -> None:
    site.consents.allow_all = allow_all
    site.answer(second := a_recipe(RENAMED))
    spec = site.consents.read(consent_name(second)).spec
    assert spec.allow is not None
    assert (spec.give.env, spec.give.person) == ({}, None)
