"""The forecast of `fedtrain plan` before a run agrees with the run's files and pods."""

import json
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from fedoperator.api.training import TrainingSpec
from fedoperator.cli import main
from fedoperator.cli.commands.logs import files as log_files
from fedoperator.cli.commands.plan import model_size
from fedoperator.forecast import dry_run, estimate
from fedoperator.forecast.estimate import Forecast
from fedtrain.contract import Role
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

SCRIPT = '''
"""A model that is larger than its receipts, of which somebody learns nothing but noise."""

import numpy as np
from fedtrain import rounds

model = {
    "body.weight": np.zeros((400, 250), np.float32),
    "body.bias": np.zeros(250, np.float32),
    "head.weight": np.zeros((250, 40), np.float32),
    "steps": np.zeros(1, np.int64),
}
for rnd in rounds(model, evaluate=lambda m: {"loss": float(m["head.weight"].mean())}):
    generator = np.random.default_rng(rnd.seed)
    for name in ("body.weight", "head.weight"):
        model[name] += generator.standard_normal(model[name].shape, dtype=np.float32)
    rnd.submit(samples=10, metrics={"loss": 1.0})
'''
EVERYTHING = {"last": 100, "updates": 100}


def people(names: str, **fields: Any) -> list[dict[str, Any]]:
    return [{"name": n, "scratch": {"claimName": f"{n}-scratch"}, **fields} for n in names]


TRAINER = {"image": "x", "command": ["python", "train.py"]}
FEDERATIONS: dict[str, dict[str, Any]] = {
    "a random half, pruned, sometimes evaluated by all": {
        "rounds": 2,
        "participants": people("abcd"),
        "selection": {"fraction": 0.5, "minimum": 2, "seed": 3},
        "keep": {"last": 2, "updates": 1},
        "evaluation": {"every": 2},
        "exchange": {"size": "1Gi", "access": "Mounted"},  # as in every local run
    },
    "int8, server state, shards and a layer at home, all kept": {
        "rounds": 2,
        "participants": people("ab"),
        "keep": EVERYTHING,
        "strategy": {"name": "FedAdam"},
        "compression": {"codec": "Int8"},
        "aggregation": {"shards": 2},
        "exchange": {"size": "1Gi", "exclude": ["head.*"]},
        "evaluation": {},
    },
    "resident pods, bf16, one evaluator": {
        "rounds": 2,
        "participants": people("abc"),
        "keep": {"last": 2, "updates": 2},
        "pods": "Resident",
        "compression": {"codec": "BFloat16"},
        "selection": {"fraction": 0.6},
        "evaluation": {"by": "b"},
    },
    "int2 up, and more patches than are kept": {
        "rounds": 4,
        "participants": people("ab"),
        "pods": "Resident",
        "compression": {"codec": "Int2", "download": "Int8"},
    },
    "two nodes, topk, and a personal model in the end": {
        "rounds": 1,
        "participants": people("ab"),
        "trainer": {**TRAINER, "nodes": 2},
        "compression": {"codec": "TopK", "fraction": 0.1},
        "evaluation": {"evaluator": {"name": "judge"}},
        "personalization": {"fineTune": {}},
    },
}
LONG = (
    "int2 up, and more patches than are kept",
    "a random half, pruned, sometimes evaluated by all",
    "two nodes, topk, and a personal model in the end",
)
"""`.ci/run` leaves these federations to `make test-release`."""


class Finished:
    """A finished run, and the output of `fedtrain plan` for the run."""

    def __init__(self, federation: Any, spec: dict[str, Any]) -> None:
        (federation.folder / "train.py").write_text(SCRIPT)
        federation.of(**{"trainer": TRAINER, "parameters": {}, **spec})
        result = federation.run()
        assert result.returncode == 0, result.stderr
        self.federation = federation
        training = federation.out / "training.yaml"
        self.spec = TrainingSpec.model_validate(_yaml(training)["spec"])
        model = model_size.read(federation.out, self.spec)
        self.model = model
        self.play = dry_run.simulate(self.spec, "linear")
        self.plan: Forecast = estimate.build_forecast(self.spec, "linear", model)

    @property
    def root(self) -> Path:
        (found,) = (self.federation.out / "exchange").iterdir()
        return found

    @property
    def pods(self) -> Counter[str]:
        """Number of pods by role. Each pod has a log, whose name contains the name of the Job."""
        written = sorted(path.name for path in (self.federation.out / "logs").glob("*.log"))
        names = [party.name for party in self.spec.parties]
        parsed = [log_files.parse_file_name(name, "linear", names) for name in written]
        assert None not in parsed
        return Counter(str(one.task.role) for one in parsed if one is not None)


def _yaml(path: Path) -> Any:
    return yaml.safe_load(path.read_text())


def _size(folder: Path, pattern: str) -> int:
    return sum(path.stat().st_size for path in folder.glob(pattern) if path.is_file())


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(name, marks=for_release if name in LONG else (), id=name)
        for name in FEDERATIONS
    ],
)
def finished(
    request: pytest.FixtureRequest, a_federation: Any, tmp_path_factory: Any
) -> Iterator[Finished]:
    made = a_federation(tmp_path_factory.mktemp("planned"))
    try:
        yield Finished(made, FEDERATIONS[request.param])
    finally:
        made.close()


@pytest.mark.release
def test_the_pods_are_exactly_those_of_the_plan(finished: Finished) -> None:
    assert finished.pods == Counter({str(r): n for r, n in finished.plan.pods.items()})


def test_the_volume_holds_what_the_plan_says(finished: Finished) -> None:
    assert finished.plan.end == pytest.approx(_size(finished.root, "**/*"), rel=0.05)


def test_the_most_there_is_comes_before_the_last_pruning(finished: Finished) -> None:
    """A run needs the most space just before it last deletes old models: the space of the kept
    rounds and one more round. After two rounds, a run that keeps all files has the peak size of a
    run that keeps two rounds.
    """
    spec = finished.spec
    if spec.keep.last <= spec.rounds or spec.keep.updates < spec.rounds:
        assert finished.plan.peak > finished.plan.end
        return
    keep = spec.keep.model_copy(update={"last": 2, "updates": 1})
    pruned = estimate.build_forecast(
        spec.model_copy(update={"keep": keep}), "linear", finished.model
    )
    assert pruned.peak == pytest.approx(_size(finished.root, "**/*"), rel=0.05)
    assert spec.rounds == 1 or pruned.end < pruned.peak


def test_each_round_moves_the_bytes_of_the_plan(finished: Finished) -> None:
    spec, play = finished.spec, finished.play
    for number in play.invited:
        moved = estimate.estimate_traffic(spec, play, finished.model, number)
        updates = _size(finished.root, f"updates/*/{number}/[0-9]*/*")
        if number > spec.rounds - spec.keep.updates:
            assert moved.written[Role.TRAIN] == pytest.approx(updates, rel=0.05)
        if number > spec.rounds - spec.keep.last:
            written = _size(finished.root, f"global/{number}/*/*")
            written += _size(finished.root, f"global/patches/{number}-*/*")
            assert moved.written[Role.AGGREGATE] == pytest.approx(written, rel=0.05)
        record = _yaml(finished.federation.out / "rounds" / f"linear-{number:05d}.yaml")["status"]
        assert [p["name"] for p in record["participants"]] == list(play.invited[number])
        read = record["measured"]["bytes"] + _base(finished, number)
        assert moved.read[Role.AGGREGATE] == pytest.approx(read, rel=0.05)


def _base(finished: Finished, number: int) -> int:
    """Bytes of the model from which a round starts; all models of a run have the same size."""
    last = finished.spec.rounds
    whole = _size(finished.root, f"global/{last}/*/model*.safetensors")
    return whole + (
        _size(finished.root, f"global/{last}/*/server*.safetensors") if number > 1 else 0
    )


def test_the_command_prints_the_plan(
    finished: Finished, capsys: pytest.CaptureFixture[str]
) -> None:
    out, file = str(finished.federation.out), str(finished.federation.file)
    assert main.main(["plan", file, "--model", out, "-o", "json"]) == 0
    told = json.loads(capsys.readouterr().out)
    assert told["pods"] == finished.pods
    assert told["end"] == finished.plan.end
    assert finished.plan.moved is not None
    assert told["moved"]["read"]["aggregate"] == finished.plan.moved.read[Role.AGGREGATE]
    assert told["missing"] == []
