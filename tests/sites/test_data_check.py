"""Whoever holds a private recipe's data hears of unusable records before anything is spent."""

import json
from types import SimpleNamespace

import pytest
import yaml

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_status import CheckReport
from fedoperator.api.participant import Data
from fedoperator.cli.main import main
from fedoperator.client.volumes import saved_settings
from fedoperator.common.errors import FieldError
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.runtime import data_check
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records import new_data
from fedoperator.sites.records.consent import specs
from fedoperator.sites.records.consent.recipe_command import RecipeCommand
from fedoperator.sites.records.storage import CLAIM
from tests.support.claim_namespace import lab
from tests.support.sites.offers import NOW
from tests.support.sites.owner_forms import OwnerPage, a_ticket_recipe, write_tickets
from tests.support.sites.owner_page import NAME, site

__all__ = ["lab", "site"]  # fixtures

pytestmark = [pytest.mark.processes, pytest.mark.promise]


def write(folder, *, blank=0, unknown=0, people=120):
    """120 records, of which the first have no person, or a label that the training lacks."""
    rows = ["Message,Queue,customer_no"]
    for number in range(120):
        label = "Karten" if number < unknown else ("cards", "loans")[number % 2]
        rows.append(f"text {number},{label},{'' if number < blank else number % people + 1}")
    (write_tickets(folder) / "train.csv").write_text("\n".join(rows))
    return folder


@pytest.fixture
def consent(site, monkeypatch):
    """Runs `fedtrain consent` with the answer yes, while no agent runs."""
    site.command("limit", 4)
    site.consents.check(a_ticket_recipe(), NOW)
    monkeypatch.setattr("builtins.input", lambda _: "y")
    return lambda *flags: main(["consent", NAME, f"--out={site.root}", *flags])


def test_a_terminal_checks_new_data_but_not_data_after_an_erasure(site, consent, tmp_path, capsys):
    data, before = write(tmp_path / "data", blank=70), site.consents.read(NAME).spec
    assert consent(f"--data={data}") == 1
    assert "70 of 120 records are unusable" in capsys.readouterr().err
    assert site.consents.read(NAME).spec == before, "the coordinator would see a refusal"
    assert consent(f"--data={write(data, blank=3)}") == 0
    assert not site.consents.check(a_ticket_recipe(), NOW).blockers

    assert consent(f"--data={write(tmp_path / 'other', unknown=36)}") == 1
    assert "'Karten' (36). If one is your word for a known label, map it with --map-label" in (
        capsys.readouterr().err
    )
    assert consent("--refuse") == 0
    write(data, blank=70)
    assert consent() == 0
    assert not site.consents.check(a_ticket_recipe(), NOW).blockers


@pytest.mark.parametrize("change", ["budget", "labels"])
def test_a_changed_request_has_the_same_data_checked(site, consent, tmp_path, capsys, change):
    data, earlier = write(tmp_path / "data", unknown=36), a_ticket_recipe(budget=None)
    if change == "labels":
        earlier = a_ticket_recipe(labels=("cards", "loans", "Karten"))
    site.consents.check(earlier, NOW)
    assert consent(f"--data={data}") == 0
    site.consents.check(a_ticket_recipe(), NOW)
    assert consent() == 1
    assert "36 of 120 records are unusable" in capsys.readouterr().err


def test_a_trial_that_found_unusable_records_holds_back_those_settings(site, consent, tmp_path):
    """Only a trial has the tokenizer, so it can fail on records that the check accepts."""
    page, data = OwnerPage(site.root), write(tmp_path / "data")

    def end_trial(**outcome):
        with site.folder.lock():  # as a running agent does
            page.press("try", data=data, person="customer_no")
            request = site.consents.read(NAME).spec.check
            site.consents.update_status(NAME, check=CheckReport(id=request.id, **outcome))
            page.server.follow_trials()

    end_trial(state="Failed", reason="UnusableRecords", message="90 records are too long")
    with pytest.raises(FieldError, match="90 records are too long"):
        page.press("allow")
    assert consent(f"--data={data}", "--person=customer_no") == 1
    assert consent(f"--data={write(tmp_path / 'other')}", "--person=customer_no") == 0
    site.consents.save(NAME, ConsentSpec())
    end_trial(state="Passed")
    assert consent(f"--data={data}", "--person=customer_no") == 0


@pytest.mark.usefixtures("consent")
def test_the_agents_question_stays_open_after_unusable_data(site, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("builtins.input", lambda _: f"y {write(tmp_path / 'data', blank=70)}")
    before = site.consents.read(NAME).spec
    site.consents.prompt(a_ticket_recipe())
    assert "70 of 120 records are unusable" in capsys.readouterr().out
    assert site.consents.read(NAME).spec == before


def test_yes_reads_no_record(site, tmp_path, monkeypatch):
    monkeypatch.setenv("DATA", str(write(tmp_path / "data", blank=120)))
    monkeypatch.setattr(data_check, "run", lambda *_, **__: pytest.fail("the data was checked"))
    store = FileConsentStore(site.root / "consents", allow_all=True)
    assert not store.check(a_ticket_recipe(), NOW).blockers


@pytest.mark.usefixtures("consent")
def test_the_form_names_its_field_for_unknown_labels_and_follows_it(site, tmp_path):
    page, data = OwnerPage(site.root), write(tmp_path / "data", unknown=36)
    with pytest.raises(FieldError, match="Your words for the labels") as raised:
        page.press("allow", data=data, person="customer_no")
    assert "recipe." not in str(raised.value)
    assert "Not ready: 36 of 120 records are unusable" in page.read()
    with pytest.raises(FieldError, match="both the text and the label"):
        page.press("allow", column_text="Queue")
    page.server.keep_draft(page.find_form("allow") | {"column-text": "", "labels": "Karten=cards"})
    assert "Not ready" not in page.read()
    page.press("allow")
    assert site.consents.read(NAME).spec.give.label_map == {"Karten": "cards"}


def a_spec():
    columns = {"text": "Message", "label": "Queue", "patient": "customer_no"}
    data = {"files": ["train.csv"], "columns": columns}
    return {
        "rounds": 1,
        "model": {"base": {"claimName": "base"}},
        "trainer": {"image": "recipes"},
        "recipe": {"name": "TextClassification", "labels": ["cards", "loans"], "data": data},
        "privacy": {"budget": {"epsilon": 3, "delta": 1e-5}, "noise": "Local"},
        "participants": [
            {
                "name": name,
                "data": {"claimName": "all", "subPath": name},
                "scratch": {"claimName": name},
            }
            for name in ("north", "south")
        ],
    }


def run_training(folder, **more):
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    (file := folder / "f.yaml").write_text(
        yaml.safe_dump(about | {"metadata": {"name": "t"}, "spec": a_spec() | more})
    )
    claims = [f"--claim={name}={folder}" for name in ("all", "base")]
    return main(["run", str(file), f"--out={folder / 'out'}", *claims])


def test_run_checks_each_participants_folder(tmp_path, capsys):
    write(tmp_path / "north", blank=3)
    write(tmp_path / "south", blank=70)
    assert run_training(tmp_path) == 1
    said = capsys.readouterr().err
    assert "the data of south is unusable" in said
    assert "north" not in said
    assert not (tmp_path / "out/status.yaml").exists()


def test_too_few_people_are_refused_before_they_are_counted(site, consent, tmp_path, capsys):
    before = site.consents.read(NAME).spec
    assert consent(f"--data={write(tmp_path / 'data', people=99)}") == 1
    assert "99 people are too few" in capsys.readouterr().err
    assert site.consents.read(NAME).spec == before
    assert consent(f"--data={write(tmp_path / 'data', people=100)}") == 0


def test_a_site_with_shared_noise_may_have_few_people(site, consent, tmp_path):
    offer = a_ticket_recipe(shared_noise={"rate": 0.25}, roster="9" * 32)
    site.consents.check(offer, NOW)
    asked = site.consents.read(NAME)
    spec = specs.allow_spec(asked, NOW)
    give = spec.give.replace(env={"DATA": str(write(tmp_path / "data", people=20))})
    assert spec.allow.shared_noise is not None
    assert new_data.build_request(asked, spec.replace(give=give), "consent") is not None
    assert new_data.check(asked, spec.replace(give=give), "consent") == ""


@pytest.mark.parametrize(
    ("people", "privacy", "cause"),
    [
        (99, {}, "99 people are too few"),
        (120, {"budget": {"epsilon": 3, "delta": 0.009}}, "delta 0.009 is too large for 120"),
    ],
)
def test_run_spends_no_count_on_people_whom_the_budget_does_not_suit(
    tmp_path, capsys, people, privacy, cause
):
    write(tmp_path / "north", people=110)
    write(tmp_path / "south", people=people)
    assert run_training(tmp_path, privacy=a_spec()["privacy"] | privacy) == 1
    said = capsys.readouterr().err
    assert f"the data of south is unusable: {cause}" in said
    assert "north" not in said
    assert not (tmp_path / "out/status.yaml").exists()


def test_run_resumes_after_an_erasure_but_not_on_a_file_that_it_cannot_decode(tmp_path, capsys):
    write(tmp_path / "north")
    write(tmp_path / "south")
    assert run_training(tmp_path, suspend=True) == 3
    write(tmp_path / "north", blank=70)
    assert run_training(tmp_path, suspend=True) == 3

    status = (tmp_path / "out/status.yaml").read_text()
    with (tmp_path / "south/train.csv").open("ab") as file:
        file.write("\nčíslo karty,cards,101".encode("cp1250"))
    capsys.readouterr()
    assert run_training(tmp_path) == 1
    said = capsys.readouterr().err
    assert "south is unusable: train.csv, line 122: the text is not valid utf-8; save" in said
    assert "north" not in said
    assert (tmp_path / "out/status.yaml").read_text() == status


@pytest.mark.apiserver
def test_apply_uploads_no_unusable_folder(lab, tmp_path):
    lab.spec |= {key: value for key, value in a_spec().items() if key != "model"}
    lab.spec |= {"model": {"base": {"claimName": "all", "path": "north"}}}
    write(tmp_path / "north")
    write(tmp_path / "south", blank=70)
    said = lab.apply(f"--claim=all={tmp_path}", code=1)
    assert "the data of south is unusable" in said
    assert lab.list_objects() == lab.claims.pods == []


@pytest.mark.apiserver
@pytest.mark.usefixtures("consent")
def test_on_a_cluster_a_pod_with_the_agents_image_reads_the_claim(site, lab, monkeypatch):
    asked, cluster = site.consents.read(NAME), ClusterSite(lab.server)
    spec = specs.allow_spec(asked, NOW)
    spec = spec.replace(give=spec.give.replace(data=Data(claim_name="tickets")))
    assert "not checked (the claim tickets has no volume" in cluster.check_data(asked, spec, "form")

    lab.create_claim(CLAIM)
    kept = json.dumps({"containers": [{"name": "agent", "image": "agent"}]})
    change = {"metadata": {"annotations": {saved_settings.ANNOTATION: kept}}}
    lab.server.merge_patch(lab.server.claim_path(CLAIM), change)
    lab.claims.root.mkdir()
    data, format_input = write(lab.create_claim("tickets"), blank=70), data_check.format_input
    mounted = b"/pvc/tickets", bytes(data)
    monkeypatch.setattr(data_check, "format_input", lambda one: format_input(one).replace(*mounted))
    with pytest.raises(FieldError, match="70 of 120 records are unusable"):
        cluster.check_data(asked, spec, "form")
    write(data, blank=3)
    assert cluster.check_data(asked, spec, "form") == ""
    (container,) = lab.claims.pods[0]["spec"]["containers"]
    claim = container["volumeMounts"][0]
    assert (container["image"], claim["mountPath"]) == ("agent", "/pvc/tickets")
    assert claim["readOnly"]


@pytest.mark.parametrize(
    ("recipe", "good", "bad", "more"),
    [
        ("sft", '"prompt": "a", "completion": "b"', '"prompt": "a", "completion": ""', []),
        (
            "token_classification",
            '"tokens": ["a", "b"], "tags": ["O", "B-drug"]',
            '"tokens": ["a", "b"], "tags": ["O"]',
            ['--labels=["drug"]'],
        ),
    ],
)
def test_every_recipe_is_checked(tmp_path, recipe, good, bad, more):
    requests = []
    for count in (2, 20):
        (folder := tmp_path / str(count)).mkdir()
        lines = (f'{{{bad if n < count else good}, "patient": {n + 1}}}\n' for n in range(50))
        (folder / "a.jsonl").write_text("".join(lines))
        words = ["--files=a.*", "--hold-out=0.2", "--one-record-per-patient", *more]
        trainer = SimpleNamespace(
            command=["python", "-m", f"fedtrain.recipes.{recipe}"], args=words
        )
        requests.append(data_check.build_request(RecipeCommand.parse(trainer), folder, "consent"))
    few, many = data_check.run(*requests)
    assert few == data_check.Verdict()
    assert "20 of 50 records are unusable" in many.mistake
