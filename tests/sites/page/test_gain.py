"""The owner's page and the coordinator's agree on who gained, and say what "alone" means."""

from dataclasses import replace

import pytest

from fedoperator.cli.main import main
from fedoperator.local import console
from fedoperator.protocol.announcement import Announcement
from fedoperator.report.answers import gain
from fedoperator.sites.agent.results import figures
from fedoperator.sites.records.results import final_models
from fedoperator.sites.records.results.history import Entry, Measurements
from tests.support.reports import a_training
from tests.support.sites.offers import BASE, NOW, an_offer
from tests.support.sites.owner_page import OwnedSite, read_text, site

__all__ = ["site"]  # a fixture

MODEL = {"round": 2, "path": "a/global/2/model.safetensors", "digest": "sha256:" + "0" * 64}


def a_comparison(alone: dict, together: dict, **spec):
    rows = [{"name": "north", "alone": alone, "together": together}]
    spec["evaluation"] = {"baselines": ["Alone"]}
    return a_training(
        spec=spec, phase="Succeeded", globalModel=MODEL, baselines={"participants": rows}
    )


def read_gain(training) -> str:
    return read_text(f"<header>{gain.render(training)}</main>")


@pytest.mark.parametrize(
    ("scores", "spec", "coordinator", "owner"),
    [
        ({"accuracy": (0.9, 0.9), "loss": (2, 1)}, {}, "Too close", "Too close"),
        ({"drift": (1, 2)}, {}, "Gain unknown", "Gain unknown"),
        ({"f1": (0.9, 0.8), "loss": (2, 1)}, {}, "Better alone", "Better alone"),
        ({"val/dice": (0.8, 0.9), "loss": (1, 2)}, {}, "1 of 1", "You gained"),
        ({"mse": (1, 2)}, {}, "Better alone", "Better alone"),
        ({"f1": (0.9, 0.8), "loss": (2, 1)}, {"metric": "loss"}, "1 of 1", "You gained"),
        ({"f1": (1, 0), "gap": (2, 1)}, {"metric": "gap", "mode": "Min"}, "1 of 1", "You gained"),
    ],
)
def test_both_pages_give_the_same_verdict(site: OwnedSite, scores, spec, coordinator, owner):
    alone, together = ({name: pair[n] for name, pair in scores.items()} for n in (0, 1))
    training = a_comparison(alone, together, **({"stop": spec | {"patience": 2}} if spec else {}))
    assert coordinator in read_gain(training)
    site.end(alone=alone, together=together)
    if spec:
        document = Announcement.from_training(training).to_document()
        card = Announcement.from_document(document).model.card
        (folder,) = final_models.list_results(site.root)
        with (folder / final_models.RESULT_FILE).open("a") as file:
            file.write(f"metric: {card.metric}\nlessIsBetter: {card.less_is_better}\n")
    assert owner in site.read("results")


def test_pages_card_and_terminal_show_the_same_evidence(site: OwnedSite, capsys) -> None:
    own = {"initial": {"accuracy": 0.9}, "alone": {"accuracy": 0.5}, "together": {"accuracy": 0.55}}
    own["records"] = dict.fromkeys(own, 20)
    spec = {"evaluation": {"baselines": ["Initial", "Alone"]}}
    training = a_training(spec=spec, baselines={"participants": [{"name": "north", **own}]})
    site.end(**own)
    entry = Entry(name="digits", participants={"a": Measurements()})
    card = figures.render_section(entry, {"a": final_models.Figures(**own)})
    terminal = "\n".join(console.format_baselines(training))
    site.consents.check(an_offer(), NOW)
    assert main(["describe", str(site.root)]) == 0
    described = capsys.readouterr().out
    for said in (read_gain(training), site.read("results"), card, terminal, described):
        assert "worse than before training" in said.lower()
        assert "0.55 against 0.9 before training, on 20 test records; 95% interval -57" in said


@pytest.mark.parametrize("model", [{"from": "first"}, {"claimName": "weights", "path": "llm"}])
def test_the_coordinator_learns_that_alone_keeps_the_earlier_model(model) -> None:
    said = read_gain(a_comparison({"f1": 0.9}, {"f1": 0.9}, model=model))
    assert "Too close to tell who gained over continuing alone" in said
    assert "own data only" not in said
    assert "continuing" not in read_gain(a_comparison({"f1": 0.9}, {"f1": 0.9}))


def test_the_owner_learns_that_alone_keeps_the_earlier_model(site: OwnedSite) -> None:
    site.end(alone={"f1": 0.9}, together={"f1": 0.8})
    entry = Entry(name="digits", participants={"a": Measurements()})
    card = figures.render_section(entry, {"a": final_models.Figures(alone={"f1": 0.9})})
    for said in (site.read("results"), card):
        assert "earlier shared model" in said
    assert "Before training" not in site.read("results")


def test_a_request_claims_only_what_the_site_knows(site: OwnedSite) -> None:
    work = an_offer()
    work = replace(work, base=BASE, task=replace(work.task, parameters={"epochs": 2}))
    site.consents.check(work, NOW)
    said = site.read("waiting")
    assert "It starts from" not in said
    assert f"builds on the existing model {BASE.hub}" in said
    assert "unless it has it already" in said
    assert "without asking you" in said.partition("The exact terms")[0]


def test_an_owner_who_is_better_alone_is_told_to_take_the_fine_tuned_model(site, capsys) -> None:
    own = {"alone": {"f1": 0.73}, "together": {"f1": 0.23}, "adapted": {"f1": 0.84}}
    site.end(**own)
    entry = Entry(name="digits", participants={"a": Measurements()})
    card = figures.render_section(entry, {"a": final_models.Figures(**own)})
    site.consents.check(an_offer(), NOW)
    assert main(["describe", str(site.root)]) == 0
    for said in (site.read("results"), card, capsys.readouterr().out):
        assert "should take its fine-tuned model" in said
        assert "0.84 fine-tuned against 0.23 shared" in said
        assert "may have forgotten" in said
    assert "Shared Fine-tuned" in site.read("results")
