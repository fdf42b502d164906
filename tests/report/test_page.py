import base64
import hashlib
import json
import random
from collections.abc import Sequence

import pytest

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.report.data import page_data
from fedoperator.report.pages import page
from tests.support import reports
from tests.support.reports import Page, a_round, a_training, accepted, failed
from tests.support.tiers import for_release

HOSTILE = [
    "</script><script>alert(1)</script>",
    "<img src=x onerror=alert(1)>",
    "--><!--<script>",
    "'\"><svg onload=alert(1)>",
    "&lt;b&gt; \u2028 \u0000 </td></table></style>",
]


def read(training: Training, records: Sequence[FederatedRound] = ()) -> Page:
    return Page(page.render(training, records))


def repeated(record: FederatedRound, rounds: int) -> list[FederatedRound]:
    """Copies of a FederatedRound for each of `rounds` rounds, from round 1 on."""
    specs = (record.spec.model_copy(update={"round": n}) for n in range(1, rounds + 1))
    return [record.model_copy(update={"spec": spec}) for spec in specs]


def two_rounds() -> list[FederatedRound]:
    return [
        a_round(
            number,
            accepted("north", begin=40 * number, metrics={"loss": 0.5 / number}, weight=0.75),
            accepted("south", begin=40 * number, metrics={"loss": 1 / 3}, weight=0.25),
            failed("west"),
            begin=40 * number,
            metrics={"accuracy": 0.1 + 0.2 * number},
            evaluation=[{"name": "north", "state": "Reported", "metrics": {"accuracy": 0.7}}],
            measured={"bytes": 4096, "seconds": 4.0, "peakMemory": 2**20},
        )
        for number in (1, 2)
    ]


def test_the_tables_hold_the_figures_of_the_records_exactly() -> None:
    tables = read(a_training(), two_rounds()).tables
    assert tables["table-model-accuracy"][1:] == [
        ["1", repr(0.1 + 0.2), "0.7"],
        ["2", repr(0.1 + 0.4), "0.7"],
    ]
    mean = 0.75 * 0.5 + 0.25 * (1 / 3)
    assert tables["table-training-loss"][0] == ["round", "weighted mean", "north", "south"]
    assert tables["table-training-loss"][1] == ["1", repr(mean), "0.5", repr(1 / 3)]
    assert tables["table-lineage"][2][:4] == [
        "2",
        f"sha256:{2:064x}",
        "round 1 + 2 updates",
        "2/3",
    ]
    assert tables["table-time"][1][2:] == [
        "5.000", "20.000", "5.000", "30.000", "2/3", "", "4096", "1048576",
    ]  # fmt: skip


def test_the_lineage_names_the_previous_round_even_if_its_record_is_gone() -> None:
    rows = read(a_training(rounds=60), [a_round(0), a_round(57, accepted("north"))]).tables
    assert [row[2] for row in rows["table-lineage"][1:]] == [
        "initial model",
        "round 56 + 1 updates",
    ]


def test_plots_are_drawn_of_the_same_figures() -> None:
    found = read(a_training(), two_rounds()).figures
    assert found["trained"] == [1, 2]
    assert found["curves"]["model-accuracy"]["center"] == [0.1 + 0.2, 0.1 + 0.4]
    own = found["curves"]["training-loss"]["by_participant"]
    assert own == {"north": [0.5, 0.25], "south": [1 / 3, 1 / 3]}
    second = found["rounds"][1]
    assert second["offset"] == 40.0
    assert second["spans"] == [["Starting", 0, 5], ["Training", 5, 25], ["Aggregating", 25, 30]]
    assert second["participants"][0] == {
        "name": "north",
        "state": "Accepted",
        "attempt": 1,
        "start": 5.0,
        "samples": 100,
        "weight": 0.75,
        "seconds": 12.5,
        "metrics": {"loss": 0.25},
        "digest": reports.DIGEST,
    }


def test_norms_and_cosines_are_drawn_of_each_update_or_of_the_range_of_all() -> None:
    ranges = {
        "norms": {"least": 1.0, "median": 2.0, "most": 8.0},
        "cosines": {"least": -0.5, "median": 0.5, "most": 0.75},
    }
    records = [
        a_round(
            1,
            accepted("north", norm=0.125, cosine=1.0),
            accepted("south", norm=0.5, cosine=0.0),
        ),
        a_round(2, accepted("north"), accepted("south"), measured=ranges),
    ]
    found = read(a_training(), records)
    norm = found.figures["curves"]["update-norm"]
    assert norm["center"] == [0.3125, 2.0]
    assert norm["by_participant"] == {"north": [0.125, None], "south": [0.5, None]}
    assert norm["minimum"] == [["north", 0.125], ["", 1.0]]
    assert found.figures["curves"]["update-cosine"]["maximum"] == [["north", 1.0], ["", 0.75]]
    assert found.tables["table-update-norm"][1] == ["1", "0.3125", "0.125", "0.5"]
    assert found.figures["rounds"][0]["participants"][1]["norm"] == 0.5


def test_a_metric_of_zero_is_shown() -> None:
    none = a_round(1, accepted("north", metrics={"loss": 0.0}, weight=0.0), metrics={"loss": 0.0})
    found = read(a_training(), [none])
    assert found.tables["table-model-loss"][1] == ["1", "0.0"]
    assert found.figures["rounds"][0]["participants"][0]["metrics"] == {"loss": 0.0}
    assert found.figures["rounds"][0]["participants"][0]["weight"] == 0.0


@pytest.mark.parametrize("text", HOSTILE)
def test_texts_of_participants_and_scripts_are_escaped(text: str) -> None:
    bad = failed(text, reason=text, message=text)
    model = {"round": 1, "path": text, "digest": text}
    record = a_round(
        1,
        bad,
        accepted("north", metrics={text: 1.0}, digest=text, lastFailure=f"{text}: {text}"),
        metrics={text: 2.0},
        evaluatedRound=1,
        globalModel=model,
        evaluation=[{"name": text, "state": "Failed", "reason": text, "message": text}],
    )
    training = a_training(
        name=text,
        spec={"parameters": {text: text}},
        phase="Blocked",
        reason=text,
        message=text,
        metrics={text: 2.0},
        evaluatedRound=1,
        globalModel=model,
        score=text,
        quarantine=text,
    )
    plain = a_training(globalModel={"round": 1, "path": "p", "digest": "d"})
    harmless = read(plain, [a_round(1, failed("west"), accepted("north"))])
    found = read(training, [record])
    kinds = {tag for tag, _ in found.elements}
    assert kinds <= {tag for tag, _ in harmless.elements} | {"figure", "noscript", "progress"}
    assert sum(tag == "script" for tag, _ in found.elements) == 2
    assert not any(name.startswith("on") for _, given in found.elements for name in given)
    said = found.figures["rounds"][0]["participants"][0]
    assert (said["name"], said["reason"], said["message"]) == (text, text, text)
    assert [row[0] for row in found.tables["table-dropped"]][1:] == [
        text,
        f"evaluation by {text}",
        "north",
    ]


def test_the_policy_lets_nothing_run_but_the_script_of_the_page() -> None:
    found = read(a_training(), two_rounds())
    policy = next(g["content"] for _, g in found.elements if "http-equiv" in g) or ""
    style, data, script = found.scripts
    for kind, text in (("script-src", script), ("style-src", style)):
        digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
        assert f"{kind} 'sha256-{digest}';" in policy
    assert policy.startswith("default-src 'none';")
    assert json.loads(data)["trained"] == [1, 2]
    linked = [g for _, g in found.elements for key in g if key in ("src", "href")]
    assert all((g.get("href") or "").startswith(("#", "data:,")) for g in linked)


def test_the_same_values_are_the_same_bytes_in_any_order() -> None:
    records = two_rounds()
    shuffled = records[:]
    random.Random(1).shuffle(shuffled)
    assert page.render(a_training(), records) == page.render(a_training(), list(reversed(shuffled)))


def test_the_page_of_a_training_that_has_not_begun_says_so() -> None:
    found = read(a_training())
    assert "Pending 0 of 3 rounds, 3 participants" in found.words
    assert "No round has started yet." in found.words
    assert found.figures["rounds"] == []


def test_a_first_round_under_way_has_no_values_without_a_measurement() -> None:
    running = {"name": "north", "state": "Running", "startedAt": reports.moment(4)}
    unfinished = {"publishedAt": None, "globalModel": None, "aggregation": None}
    since = {"phase": "Training", "phaseSince": reports.moment(0), "durations": {}}
    record = a_round(1, running, **unfinished, **since)
    found = read(a_training(phase="Training", round=1, startedAt=reports.moment(-5)), [record])
    assert "No metrics have been reported yet." in found.words
    assert found.figures["rounds"][0]["spans"] == [["Starting", 0, 4]]
    assert found.figures["strips"][0] == ["north", "o"]
    assert "why-not" not in {given.get("id") for _, given in found.elements}


def test_a_private_training_says_where_its_metrics_are() -> None:
    people = [{"name": name, "scratch": {"claimName": name}} for name in ("north", "south")]
    spec = {"privacy": {"budget": {"epsilon": 3, "delta": 1e-5}}, "participants": people}
    spec["evaluation"] = {}
    record = a_round(1, accepted("north", metrics={}), accepted("south", metrics={}), metrics={})
    words = read(a_training(phase="Succeeded", round=1, spec=spec), [record]).words
    assert words.count("With a privacy budget, scores stay") == 2
    assert "Not measured yet" not in words


@pytest.mark.parametrize("phase", ["Failed", "Suspended", "Blocked"])
def test_a_training_that_does_not_continue_has_the_reason_at_the_top(phase: str) -> None:
    said = a_training(phase=phase, reason="QuorumMissed", message="0 updates of the 2")
    found = read(said, [a_round(1, failed("north"))])
    assert f"{phase} 0 of 3 rounds" in found.words
    assert "QuorumMissed: 0 updates of the 2" in found.words


def test_losses_have_one_row_for_each_participant_and_reason() -> None:
    records = [
        a_round(
            1, failed("west"), accepted("north", attempt=2, lastFailure="Evicted: node drained")
        ),
        a_round(2, failed("west", message="it broke again"), accepted("north")),
        a_round(3, {"name": "north", "state": "Late"}, spec={"quarantined": {"west": 4}}),
    ]
    rows = read(a_training(), records).tables["table-dropped"]
    said = "missed too many rounds; excluded through round 4"
    assert rows[1:] == [
        ["west", "failed", "1-2", "2", "ScriptFailed", "4", "it broke again"],
        ["north", "late", "3", "1", "Late", "1", ""],
        ["west", "quarantined", "3", "1", "Quarantined", "0", said],
        ["north", "retried", "1", "1", "Evicted", "1", "node drained"],
    ]
    strips = dict(read(a_training(), records).figures["strips"])
    assert strips == {"north": "AAL", "south": "...", "west": "FFQ"}


@pytest.mark.thorough
@pytest.mark.parametrize("rounds", [20, pytest.param(500, marks=for_release)])
def test_a_thousand_participants_and_many_rounds_stay_a_page(rounds: int) -> None:
    names = [f"site-{n:04d}" for n in range(1000)]
    shared = [accepted(n, metrics={"loss": i / 7}) for i, n in enumerate(names)]
    shared[-1] = failed("site-0999", message="x" * 2000)
    records = repeated(a_round(1, *shared, metrics={"accuracy": 0.5}), rounds)
    text = page.render(a_training(*names, rounds=rounds), records)
    assert len(text) < 8_000_000
    found = Page(text)
    shown = found.figures["rounds"][0]
    assert len(shown["participants"]) + shown["leftOut"] == 1000
    assert 2500 <= len(shown["participants"]) * rounds <= 20_000
    assert "site-0999" in {p["name"] for p in shown["participants"]}, "lost participants come first"
    assert f"all but {len(shown['participants'])}" in found.words
    loss = found.figures["curves"]["training-loss"]
    assert (len(loss["by_participant"]), loss["omitted"]) == (24, 975)
    assert loss["maximum"][0] == ["site-0998", 998 / 7]
    assert len(found.tables["table-who"]) == 1001


def test_a_page_holds_only_the_last_rounds() -> None:
    records = repeated(a_round(1, accepted("north")), page_data.MAX_ROUNDS + 2)
    found = read(a_training(), records)
    assert found.figures["trained"][0] == 3
    assert "Not shown: 2 earlier rounds" in found.words


def test_the_curves_of_the_main_metric_and_the_loss_precede_the_answers() -> None:
    record = a_round(1, accepted("north"), metrics={"accuracy": 0.5, "chrf": 60, "loss": 1})
    ids = [given.get("id") or "" for _, given in read(a_training(), [record]).elements]
    order = [one for one in ids if one.startswith("plot-") or one == "answers"]
    assert order == ["plot-model-chrf", "plot-model-loss", "answers", "plot-model-accuracy"]
