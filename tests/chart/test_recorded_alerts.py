"""Tests the alerts on series that tests/support/chart/recorder.py has recorded from real runs."""

import json
import subprocess
from collections.abc import Callable

import pytest
import yaml

from tests.support.chart.recorder import FOLDER, RULES, SECONDS

SCRAPE = 15
STARTED = "fedtrain_round_started_timestamp_seconds{}"
IN_TRAINING = 'fedtrain_training_phase{phase="Training",}'

Recording = dict[str, list[tuple[int, float | None]]]
Replay = Callable[[str, int], float | None]
"""The value of a series so many seconds after the start."""


def load(name: str) -> Recording:
    return json.loads((FOLDER / f"{name}.json").read_text())


def read(recording: Recording, series: str, at: float) -> float | None:
    return next((value for since, value in reversed(recording[series]) if since <= at), None)


def repeat(recording: Recording) -> Replay:
    """Play the recording, and then its last 97 seconds over and over. These have whole attempts,
    and the scrapes fall on other moments in each pass."""

    def replay(series: str, now: int) -> float | None:
        at = now if now < SECONDS else SECONDS - 97 + (now - SECONDS) % 97
        return read(recording, series, at)

    return replay


def stretch(recording: Recording, seconds: int) -> Replay:
    """Play the phase Training so slowly that it lasts `seconds`, and the rest as it was recorded.
    If there are steps, the last advance keeps its recorded age, because a longer round has more
    steps and not slower ones."""
    has_steps = any(series.startswith("fedtrain_task_step") for series in recording)
    begin = next(at for at, value in recording[IN_TRAINING] if value)
    end = next(at for at, value in recording[IN_TRAINING] if at > begin and not value)

    def replay(series: str, now: int) -> float | None:
        inside = min(max(now - begin, 0), seconds)
        at = now - inside + inside * (end - begin) / seconds
        value = read(recording, series, at)
        keeps_age = has_steps and "_advanced_" in series
        return value + now - at if keeps_age and value is not None else value

    return replay


def assert_firing(promtool, tmp_path, recording, replay, expected: dict[int, list[str]]) -> None:
    """expected: minute → the labels of each alert about the training that has fired until then."""
    scrapes = range(0, 60 * max(expected) + 1, SCRAPE)
    inputs = [
        {
            "series": series.replace("}", 'namespace="n",training="t"}'),
            "values": " ".join(
                "stale" if (value := replay(series, now)) is None else f"{value:.3f}"
                for now in scrapes
            ),
        }
        for series in recording
    ]
    fired = 'last_over_time(ALERTS{alertstate="firing",training="t"}[1d])'
    checks = [
        {
            "expr": f"group by (alertname, participant) ({fired})",
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": labels, "value": 1} for labels in alerts],
        }
        for minute, alerts in expected.items()
    ]
    test = {"interval": f"{SCRAPE}s", "input_series": inputs, "promql_expr_test": checks}
    file = tmp_path / "test.yaml"
    document = {"rule_files": [str(RULES)], "evaluation_interval": "30s", "tests": [test]}
    file.write_text(yaml.safe_dump(document))
    result = subprocess.run([promtool, "test", "rules", file], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("name", ["failing-fetch", "failing-initial-model"])
def test_a_task_that_fails_over_and_over_fires(promtool, tmp_path, name):
    recording = load(name)
    expected = {14: [], 17: ['{alertname="FedtrainRoundStuck"}']}
    assert_firing(promtool, tmp_path, recording, repeat(recording), expected)


def test_a_trainer_that_hangs_in_the_first_round_fires(promtool, tmp_path):
    recording = load("hung-trainer")
    expected = {19: [], 22: ['{alertname="FedtrainRoundStuck",participant="north"}']}
    assert_firing(promtool, tmp_path, recording, repeat(recording), expected)


@pytest.mark.parametrize("name", ["healthy", "healthy-without-progress"])
def test_a_healthy_first_round_of_three_hours_does_not_fire(promtool, tmp_path, name):
    recording = load(name)
    replay = stretch(recording, 3 * 3600)
    assert replay(IN_TRAINING, 3 * 3600) == 1
    assert replay(STARTED, 3 * 3600) < SECONDS
    assert_firing(promtool, tmp_path, recording, replay, {200: []})
