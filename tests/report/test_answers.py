"""The top of the report answers a manager's questions, and never more than it knows."""

import re
from collections.abc import Sequence
from typing import Any

import pytest

from fedoperator.api.round import FederatedRound
from fedoperator.api.site import SiteTraining
from fedoperator.api.training import Training
from fedoperator.local import console
from fedoperator.report.html import forms
from fedoperator.report.pages import page, sites_section, training_list
from fedoperator.report.text.sites_table import SiteView
from fedoperator.rounds.observed import UPLOADING
from fedoperator.rounds.status import outlook
from fedoperator.runtime.local_figures import LocalFigures
from fedoperator.verdicts import next_steps
from tests.support.reports import Page, a_round, a_training, accepted, failed, read_card

NAMES = ("north", "south", "west")
AT_SITES = {
    "participants": [{"name": name, "site": name} for name in NAMES],
    "quorum": {"minimum": 3, "deadline": "1h"},
    "exchange": {"claimName": "fedtrain-sites"},
    "trainer": {"image": "none", "command": ["python", "train.py"]},
}
ALONE = {"evaluation": {"baselines": ["Alone"]}}
BUDGET = {"budget": {"epsilon": 3, "delta": 1e-5}}
LIVE = forms.Live(root="/token/")


def a_site(name: str, state: str = "Connected", consent: Any = "Given") -> SiteView:
    trainings = [SiteTraining(name="digits", uid="uid-1", consents={name: consent})]
    return SiteView(name=name, state=state, trainings=trainings)


def waiting(**reasons: str) -> list[FederatedRound]:
    tasks = [{"name": name, "state": "Invited", "reason": why} for name, why in reasons.items()]
    return [a_round(1, *tasks, phase="Training")]


def list_steps(training: Training, records: Any, *more: Any, **options: Any) -> list[str]:
    steps = next_steps.decide(training, outlook.find_obstacles(training, records), *more, **options)
    return [f"{step.who} {step.what}" for step in steps]


@pytest.mark.parametrize("reason", ["ConsentRefused", "SiteNotReady", "SiteAway"])
def test_the_wait_for_a_quorum_of_sites_is_not_blamed_on_the_coordinator(reason: str) -> None:
    (step,) = list_steps(a_training(spec=AT_SITES, phase="Blocked", reason=reason), [], [])
    assert step.startswith("A data owner whom the status names ")


def test_everybody_who_must_act_is_named() -> None:
    training = a_training(spec=AT_SITES, phase="Blocked", reason="ConsentMissing")
    records = waiting(north="ConsentMissing", south="SiteAway", west="ConsentMissing")
    assert list_steps(training, records, [a_site("south", "Away", "Pending")]) == [
        "The data owners at north and west must allow or refuse the request",
        "The data owner at south must start the site's agent, or restore its connection",
    ]


def test_a_wait_for_consent_is_no_alarm() -> None:
    why = {"reason": "ConsentMissing", "message": "the data owner has not answered this request"}
    shown = page.render(a_training(spec=AT_SITES, phase="Blocked", **why), [])
    assert 'class="badge info">Waiting for consent' in shown
    assert 'class="notice bad"' not in shown
    assert "ConsentMissing" not in shown.partition("</header>")[0]
    asked = SiteTraining(name="digits", uid="uid-1", activity="init 0: ConsentMissing")
    site = SiteView(name="north", state="Connected", trainings=[asked])
    assert "waiting for consent" in sites_section.render([site], has_ended=False)


def test_a_site_that_was_asked_before_its_first_task_is_named() -> None:
    training = a_training(spec=AT_SITES, phase="Initialising")
    sites = [a_site("north"), a_site("west", consent="Pending")]
    assert list_steps(training, [], sites) == [
        "The data owner at west must allow or refuse the request"
    ]


@pytest.mark.parametrize(
    ("spec", "reason", "state", "who"),
    [
        (AT_SITES, "SiteAway", "Disconnected", "The coordinator"),
        (AT_SITES, "SiteAway", "Missing", "The coordinator"),
        (AT_SITES, "ExchangeFull", "Connected", "The coordinator"),
        (AT_SITES, "Unschedulable", "Connected", "The data owner at north"),
        ({}, "Unschedulable", "", "The cluster's administrator"),
        ({}, "ImagePullFailed", "", "The coordinator"),
        (AT_SITES, "Downloading", "Connected", None),
    ],
)
def test_a_problem_goes_to_whoever_can_fix_it(
    spec: dict[str, Any], reason: str, state: str, who: str | None
) -> None:
    training, sites = a_training(spec=spec, phase="Training"), [a_site("north", state)]
    steps = next_steps.decide(
        training, outlook.find_obstacles(training, waiting(north=reason)), sites
    )
    assert [step.who for step in steps] == ([who] if who else [])


def test_a_refusal_needs_action_only_if_the_quorum_depends_on_it() -> None:
    records = [a_round(1, failed("west", "ConsentRefused"), phase="Training")]
    assert list_steps(a_training(spec=AT_SITES, phase="Training"), records, []) == []
    blocked = a_training(spec=AT_SITES, phase="Blocked", reason="QuorumMissed")
    assert list_steps(blocked, records, [])[0].startswith("The data owner at west refused")


def test_a_run_that_has_exited_does_not_pass_for_running() -> None:
    found = Page(page.render(a_training(phase="Training"), [], live=LIVE, is_active=False))
    assert "The run has stopped.The coordinator must start fedtrain run again" in found.words
    assert "form" not in {tag for tag, _ in found.elements}


@pytest.mark.parametrize(
    ("live", "suspend", "phase", "buttons"),
    [
        (None, False, "Training", []),
        (LIVE, False, "Training", ["suspend"]),
        (LIVE, True, "Suspended", ["resume"]),
        (LIVE, False, "Succeeded", []),
    ],
)
def test_only_the_live_page_can_suspend_and_resume(
    live: forms.Live | None, suspend: bool, phase: str, buttons: list[str]
) -> None:
    text = page.render(a_training(spec={"suspend": suspend}, phase=phase), [], live=live)
    assert re.findall('formaction="/token/trainings/digits/([a-z]+)"', text) == buttons


@pytest.mark.parametrize(
    ("spec", "shown"),
    [({}, "macro_f1 0.5"), ({"stop": {"metric": "loss", "patience": 2}}, "loss 0.25")],
)
def test_the_result_leads_with_the_metric_that_the_training_cares_about(
    spec: dict[str, Any], shown: str
) -> None:
    metrics = {"accuracy": 0.75, "loss": 0.25, "macro_f1": 0.5}
    training = a_training(spec=spec, metrics=metrics, evaluatedRound=1)
    assert read_card("how-good", training).startswith(f"How good is the model? {shown} Mean over")


def test_the_base_model_is_named() -> None:
    training = a_training(spec={"model": {"base": {"hub": "org/encoder"}}})
    assert "the base model org/encoder" in read_card("how-good", training)


@pytest.mark.parametrize(("metric", "loser"), [("accuracy", "south"), ("loss", "north")])
def test_whoever_did_better_alone_is_pointed_out(metric: str, loser: str) -> None:
    scores = {"north": (0.5, 0.6), "south": (0.64, 0.43), "west": (0.70001, 0.70002)}
    rows: list[dict[str, Any]] = [
        {"name": name, "alone": {metric: alone}, "together": {metric: together}}
        for name, (alone, together) in scores.items()
    ]
    rows.append({"name": "east", "together": {metric: 0.9}})
    words = read_card("gain", a_training(spec=ALONE, baselines={"round": 3, "participants": rows}))
    assert "1 of 4 participants gained (significance not tested); 1 without a verdict" in words
    assert f"Better alone: {loser}." in words
    assert "Too close to tell: west." in words
    assert "Could not be compared: east." in words


def test_every_member_has_a_verdict_and_the_card_is_not_green_while_one_lacks_it() -> None:
    scores = {"alone": {"accuracy": 0.2}, "together": {"accuracy": 0.9}}
    records = {"alone": 100, "together": 100}
    names = [f"clinic-{number}" for number in range(30)]
    rows = [{"name": name, "records": records, **scores} for name in names]
    rows.append({"name": "west", "together": {"accuracy": 0.9}})
    shown = Page(
        page.render(a_training(spec=ALONE, baselines={"round": 3, "participants": rows}), [])
    )
    listed = [row[0] for key in ("table-gain", "table-gain-more") for row in shown.tables[key][1:]]
    assert sorted(listed) == sorted([*names, "all together"])
    assert ("article", {"class": "card plain", "id": "gain"}) in shown.elements


@pytest.mark.parametrize(
    ("spec", "phase", "answer"),
    [
        ({}, "Succeeded", "Not measured This training makes no such comparison"),
        (ALONE, "Training", "Not measured yet"),
        (ALONE, "Failed", "Not measured No participant reported"),
        (ALONE | AT_SITES | {"privacy": BUDGET}, "Succeeded", "Kept by the participants"),
    ],
)
def test_a_missing_comparison_is_explained(spec: dict[str, Any], phase: str, answer: str) -> None:
    assert answer in read_card("gain", a_training(spec=spec, phase=phase))


def test_whoever_is_missing_wholly_or_in_part_is_named_with_the_reason() -> None:
    first = a_round(1, accepted("north"), accepted("south"), failed("west", "ConsentRefused"))
    spec = {"spent": ["south"], "contributions": {"new": ["west"], "resting": ["south"]}}
    second = a_round(2, accepted("north"), failed("west", "ConsentRefused"), spec=spec)
    training = a_training(globalModel={"round": 2, "path": "p", "digest": "d"})
    words = read_card("who-took-part", training, [first, second])
    assert "missing? west; south at the end The model of round 2 has updates from 2 of 3" in words
    assert "west has no update in the model: its owner refused." in words
    assert "south missed 1 round: too little privacy budget was left." in words


def test_whoever_was_missing_at_the_end_is_in_the_headline() -> None:
    first = a_round(1, *map(accepted, NAMES))
    second = a_round(2, accepted("north"), accepted("south"), failed("west", "ScriptFailed"))
    model = {"round": 2, "path": "p", "digest": "d"}
    training = a_training(globalModel=model, missingAtEnd=["west"])
    words = read_card("who-took-part", training, [first, second])
    assert "missing? west at the end" in words
    assert "west missed 1 round: its script failed." in words


def test_a_contribution_counts_after_its_round_has_been_deleted() -> None:
    last = a_round(9, accepted("north"), spec={"contributions": {"resting": ["south", "west"]}})
    training = a_training(rounds=9, globalModel={"round": 9, "path": "p", "digest": "d"})
    words = read_card("who-took-part", training, [last])
    assert "Nobody The model of round 9 has updates from 3 of 3 participants." in words


def test_a_training_without_protection_says_so() -> None:
    words = read_card("privacy", a_training())
    assert "in force? None" in words
    assert "Differential privacy None." in words
    assert "The coordinator can read each participant's update." in words


@pytest.mark.parametrize(
    ("holders", "trust"),
    [(["north", "west"], "north and west. Updates stay"), (NAMES, "south and west. A dishonest")],
)
def test_a_sealed_training_names_its_key_holders(holders: Sequence[str], trust: str) -> None:
    privacy = {**BUDGET, "roster": "9f" * 16, "keyHolders": holders}
    sealed = {"privacy": privacy, "weight": {"by": "Uniform"}, "strategy": {"normBound": 1}}
    training = a_training(spec=AT_SITES | sealed, epsilon="2.8 / 3")
    words = read_card("privacy", training)
    assert "Privacy budget (epsilon 3), secure aggregation, signatures" in words
    assert all(part in words for part in (trust, "epsilon 2.8 of 3", "9f" * 16))
    unmeasured = a_round(1, accepted("north"), measured={"bytes": 0, "peakMemory": 2**20})
    assert "0 B" not in page.render(training, [unmeasured])


@pytest.mark.promise
@pytest.mark.parametrize(
    ("privacy", "consequence"),
    [("none", "as a whole has no guarantee"), ("at most epsilon 2", "at most the sum")],
)
def test_a_budget_does_not_pass_for_that_of_an_earlier_training(
    privacy: str, consequence: str
) -> None:
    model = {"round": 4, "path": "p", "digest": "d"}
    base = {"hub": "org/encoder", "commit": "c", "digest": "d"}
    earlier = {"name": "first", "uid": "u", "model": model, "base": base, "privacy": privacy}
    spec = AT_SITES | {"privacy": BUDGET, "model": {"from": "/home/ada/first"}}
    training = a_training(spec=spec, earlier=earlier)
    assert consequence in read_card("privacy", training)
    start = "the training first (round 4), on the base model org/encoder"
    assert start in read_card("how-good", training)
    assert "/home/ada" not in page.render(training, [])


def test_the_list_links_each_training_and_begins_with_the_blocked_ones() -> None:
    blocked = a_training(name="b", phase="Blocked", message="<img src=x>")
    found = Page(
        training_list.render("lab", [a_training(name="a", phase="Training"), blocked], LIVE)
    )
    links = [given["href"] for tag, given in found.elements if tag == "a"]
    assert links == ["/token/trainings/b", "/token/trainings/a"]
    assert "<img src=x>" in found.words


def test_what_a_site_says_stays_text() -> None:
    text = "`</code><img src=x>`"
    training = SiteTraining(name="digits", uid="uid-1", activity=text)
    site = SiteView(name="north", state=text, problem=text, version=text, trainings=[training])
    scores = {"name": text, "alone": {text: 1.0}, "together": {text: 0.5}}
    status = {"phase": "Blocked", "baselines": {"participants": [scores]}}
    training_ = a_training(spec=AT_SITES | ALONE, **status)
    found = Page(page.render(training_, waiting(north=text), [site], live=LIVE))
    assert "img" not in {tag for tag, _ in found.elements}
    assert found.tables["table-sites"][1].count(text) == 2
    without_tasks = Page(page.render(training_, [], [site], live=LIVE))
    assert without_tasks.tables["table-sites"][1].count(text) == 3


def test_columns_that_are_empty_in_all_rows_are_left_out() -> None:
    training = a_training(spec=AT_SITES, phase="Training", round=1)
    tasks = [{"name": "north", "state": "Invited", "attempt": 2, "lastFailure": "Evicted: drained"}]
    records = [a_round(1, *tasks, {"name": "south", "state": "Invited"}, phase="Training")]
    tables = Page(page.render(training, records, [a_site("north")])).tables
    assert tables["table-who"][0] == ["participant", "rounds", "accepted", "lost attempts"]
    assert tables["table-now"][0] == ["Participant", "Task", "Stage"]
    assert tables["table-sites"][0] == ["site", "consent", "connection"]


def test_a_sites_older_activity_does_not_contradict_its_task() -> None:
    training = a_training(spec=AT_SITES, phase="Training", round=1)
    older = SiteTraining(name="digits", uid="uid-1", activity="train 1: starting")
    site = SiteView(name="north", state="Connected", trainings=[older])
    tables = Page(page.render(training, waiting(north=UPLOADING), [site])).tables
    assert "uploading" in tables["table-now"][1]
    assert older.activity not in tables["table-sites"][1]


@pytest.mark.parametrize(
    ("holders", "hosted", "is_warned"),
    [(2, 0, False), (2, 1, False), (2, 2, True), (3, 0, False), (3, 1, True)],
)
def test_key_holders_that_the_coordinator_hosts_are_pointed_out(holders, hosted, is_warned) -> None:
    own = {"identity": {"secretName": "key"}, "scratch": {"claimName": "scratch"}}
    participants = [{"name": name, **own} for name in NAMES[:hosted]]
    participants += AT_SITES["participants"][hosted:]
    privacy = {"roster": "9f" * 16, "keyHolders": NAMES[:holders]}
    sealed = {"privacy": privacy, "weight": {"by": "Uniform"}, "strategy": {"normBound": 1}}
    training = a_training(spec=AT_SITES | sealed | {"participants": participants})
    assert ("its administrators could read" in read_card("privacy", training)) == is_warned


@pytest.mark.promise
def test_the_budget_does_not_pass_for_covering_the_evaluator() -> None:
    spec = AT_SITES | {"privacy": BUDGET, "evaluation": {"evaluator": {"name": "judge"}}}
    assert "nor the evaluator's scores" in read_card("privacy", a_training(spec=spec))


def test_a_larger_error_is_no_gain_although_the_training_does_not_list_it() -> None:
    rows = [{"name": "north", "alone": {"mse": 1.0}, "together": {"mse": 2.0}}]
    training = a_training(spec=ALONE, baselines={"participants": rows}, metrics={"mse": 2.0})
    assert "0 of 1 participant gained" in read_card("gain", training)
    assert "lower is better" in read_card("gain", training)
    assert "higher is better" not in read_card("how-good", training).lower()


@pytest.mark.parametrize(
    ("north", "why"), [({"site": "north"}, "and verdict stay at its site"), ({}, "were not found")]
)
def test_a_private_verdict_says_whom_it_leaves_out(north: dict[str, str], why: str) -> None:
    participants = [{"name": "north", **north}, *({"name": name} for name in NAMES[1:])]
    training = a_training(spec=AT_SITES | ALONE | {"privacy": BUDGET, "participants": participants})
    own = LocalFigures(alone={"loss": 1.0}, together={"loss": 2.0}, errors={})

    def show(names: Sequence[str]) -> str:
        found = dict.fromkeys(names, own)
        return "\n".join(console.format_figures(training, found, "", lambda name, _: name))

    table, verdict = show(NAMES[1:]).split("Verdict: 0 of 2")
    assert "The models of 2 of 3 participants" in table
    assert "Epsilon applies only to the shared model" in table
    assert f"Not included: north, whose scores {why}." in verdict
    assert "Each participant's models" in show(NAMES)
    assert "Not included" not in show(NAMES)
    assert not show([])
