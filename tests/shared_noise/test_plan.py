"""Tests what `fedtrain plan` says about local and shared noise."""

import json
import math

import pytest
import yaml

from fedoperator.cli import main
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from fedtrain.privacy import accounting
from tests.support.api.mistakes.shared_noise import BUDGET, PRIVACY, SHARED, a_document

NAMES = [one["name"] for one in SHARED["participants"]]
ROUNDS = 4


@pytest.fixture
def plan(tmp_path, capsys):
    """Runs the command with a roster of the given terms, and returns its code and output."""

    def run(*arguments, terms=None, is_named=True, **changes):
        spec = SHARED | {"rounds": ROUNDS, "pods": "Resident"} | changes
        if terms is not None:
            keys = [SecretKey.generate(name).public for name in NAMES]
            roster = Roster.from_keys(keys, **{"holders": NAMES[:2], "minimum": 4, **terms})
            (tmp_path / "roster.json").write_text(roster.to_json())
            arguments = (*arguments, "--roster", str(tmp_path / "roster.json"))
            if is_named:
                spec["privacy"] = spec["privacy"] | {"roster": roster.fingerprint}
        (tmp_path / "training.yaml").write_text(yaml.safe_dump(a_document(spec)))
        code = main.main(["plan", str(tmp_path / "training.yaml"), *arguments])
        printed = capsys.readouterr()
        return code, printed.out + printed.err

    return run


def test_the_noise_and_both_totals_follow_from_the_roster(plan):
    privacy = PRIVACY | {"sampleRate": 0.5}
    code, text = plan("-o", "json", terms={"minimum": 3, "colluders": 1}, privacy=privacy)
    noise, needed = json.loads(text)["noise"], accounting.calibrate_noise(3, 1e-5, 0.5, ROUNDS)
    share = needed / math.sqrt(3 - 1)
    assert (code, noise["is_assumed"]) == (0, False)
    assert noise["local"] == pytest.approx({"each": needed, "in_model": 2 * needed})
    assert noise["shared"] == pytest.approx({"each": share, "in_model": 2 * share})
    assert 2.99 < noise["epsilon"] <= 3
    assert noise["epsilon_if_unsealed"] == accounting.epsilon([(share, 0.5, ROUNDS + 5)], 1e-5)


@pytest.mark.parametrize(
    ("changes", "minimum"),
    [({"quorum": {"minimum": 3}}, 3), ({"privacy": {"budget": BUDGET}, "quorum": {}}, 4)],
    ids=["shared", "local"],
)
def test_without_a_roster_both_kinds_are_shown_with_the_assumption(plan, changes, minimum):
    code, text = plan(**changes)
    assert (code, text.count("reaches the model")) == (0, 2)
    assert f"assuming a roster with --minimum {minimum} --colluders 1" in text
    assert "keys leak" in text


def test_a_tiny_share_has_no_second_total(plan):
    privacy = PRIVACY | {"budget": {"epsilon": 90, "delta": 1e-5}}
    assert "no useful bound" in plan(privacy=privacy)[1]
    assert (
        json.loads(plan("-o", "json", privacy=privacy)[1])["noise"]["epsilon_if_unsealed"] is None
    )


def test_settings_that_participants_would_refuse_are_reported(plan):
    code, text = plan(terms={"holders": NAMES[2:], "colluders": 2}, quorum={"minimum": 3})
    assert code == 3
    assert "spec.quorum.minimum is below the roster's minimum; use 4" in text
    assert "spec.privacy.keyHolders differs from the roster; use [east, west]" in text


@pytest.mark.parametrize(
    ("arguments", "options", "message"),
    [
        ((), {"terms": {}}, "does not allow shared noise"),
        ((), {"terms": {"colluders": 1}, "is_named": False}, "is not the roster in spec.privacy"),
        (
            (),
            {
                "terms": {"colluders": 1},
                "participants": SHARED["participants"][:3],
                "quorum": {"minimum": 3},
            },
            "'west' is in only one",
        ),
        (("--roster", __file__), {}, "is not from `fedtrain keys roster`"),
        (("--roster", "no-such-roster.json"), {}, "cannot read"),
        (("--patients", "500"), {}, "omit --patients"),
    ],
)
def test_bad_input_is_refused(plan, arguments, options, message):
    code, text = plan(*arguments, **options)
    assert code == 1
    assert message in text


def test_a_site_is_said_to_start_new_processes_unless_its_owner_keeps_them(plan):
    assert "site.resident" not in plan()[1]
    participants = [{"name": NAMES[0], "site": "north"}, *SHARED["participants"][1:]]
    code, text = plan(
        participants=participants,
        trainer={"image": f"ours@sha256:{'a' * 64}", "command": ["python", "train.py"]},
        quorum={**SHARED["quorum"], "deadline": "1h"},
        exchange={"claimName": "fedtrain-sites"},
    )
    assert code == 0, text
    assert "a site starts new processes for each step, unless its owner keeps them" in text
