"""Everything that delivers a model agrees on the result of a training whose round 2 is best."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from fedoperator.cli import sdk
from fedoperator.cli.main import main
from fedoperator.controller.metrics.collector import TrainingSnapshot
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.notebook import LocalRun
from fedoperator.protocol.announcement import Announcement
from fedoperator.runtime.run_directory import RunDir
from fedoperator.tracking import run_data
from tests.support import peak
from tests.support.local.federation import Federation
from tests.support.releases import unpack_release
from tests.support.sites.owner_page import read_text

pytestmark = pytest.mark.processes


def train(folder, spec, *flags, others=(), **environment):
    everyone = {"north": [], **dict(others)}
    federation = Federation(folder).of(everyone, pods="Resident", history=2, **spec)
    (folder / "train.py").write_text(peak.SCRIPT)
    ran = federation.run(*flags, **environment)
    assert ran.returncode == 0, ran.stderr
    for file in sorted(federation.out.glob("rounds/*.yaml"))[:-2]:
        file.unlink()  # as spec.history does on a cluster
    federation.ran = ran
    federation.summary = ran.stdout.partition("Succeeded:")[2]
    return federation


LAST = {"rounds": peak.ROUNDS, "evaluation": {}, "keep": {"best": 1, "metric": "accuracy"}}


@pytest.fixture(scope="module")
def best(tmp_path_factory):
    folder = tmp_path_factory.mktemp("best")
    (volume := folder / "models").mkdir()
    output = {"claimName": "models", "path": "result"}
    spec = peak.SPEC | {"output": output, "evaluation": {"baselines": ["Initial"]}}
    return train(folder, spec, f"--claim=models={volume}", others={"south": ["--nan"]})


@pytest.fixture(scope="module")
def last(tmp_path_factory):
    return train(tmp_path_factory.mktemp("last"), LAST)


@pytest.fixture(scope="module")
def digest(best):
    (manifest,) = best.out.glob("exchange/*/global/2/*/manifest.json")
    assert peak.read_round(manifest.parent) == 2
    return json.loads(manifest.read_text())["digest"]


CAVEAT = "not evaluated by south (NotFinite)"


def test_every_view_names_the_same_round_score_and_caveat(best, tmp_path, capsys):
    def show(*words):
        assert main(list(map(str, words))) == 0
        return "".join(capsys.readouterr())

    training, out = RunDir(best.out).read_training(), best.out
    show("report", out, "-o", tmp_path / "page.html")
    page, tracked = (tmp_path / "page.html").read_text(), run_data.build_run(training)
    tags = [tracked.tags[f"fedtrain.model.{name}"] for name in ("round", "metrics", "caveats")]
    views = {
        "run": best.summary,
        "watch": show("watch", out).partition("Succeeded:")[2],
        "describe": show("describe", out).partition("\n\n")[0],
        "diff": show("diff", out, out).partition("\nB: ")[0],
        "models": show("models", "list", out),
        "export": show("export", out, tmp_path / "model"),
        "card": (tmp_path / "model/README.md").read_text(),
        "output": (best.folder / "models/result/README.md").read_text(),
        "page": read_text(page),
        "notebook": LocalRun(out)._repr_html_(),
        "tracker": "round " + " ".join(tags),
    }
    for name, text in views.items():
        assert re.search(r"round 2\b", text), name
        assert re.search(r"\b0\.9\b", text), name
        assert text.count(CAVEAT) == 1, name
        if name not in ("models", "page", "notebook"):  # which list the other rounds too
            assert not re.search(r"\b0\.5\b", text), name
    assert CAVEAT in show("models", "download", out, tmp_path / "download")
    compared = json.loads(show("diff", out, out, "-o", "json"))["results"]["a"]
    assert compared["caveats"] == LocalRun(out).caveats == [CAVEAT]
    assert "accuracy 0.9" in views["page"]
    assert "warn" in re.search(r'<[^<]*id="state"[^>]*>', page)[0]
    assert re.search(r'"result": ?2,.*"initial": ?0.3', page)
    assert training.status.result_score == "accuracy=0.9 (round 2, 1 of 2 evaluators)"
    values = tracked.result.values
    names = ("model/round", "result/accuracy", "model/missing_evaluators")
    assert [values[name] for name in names] == [2, 0.9, 1]
    metrics = OperatorMetrics()
    metrics.set_training(("a", "b"), TrainingSnapshot.from_training(training, ()))
    for sample in ("round{.*} 2.0", "metric{.*accuracy.*} 0.9", "caveat{.*_evaluators.*} 1.0"):
        assert re.search(f"fedtrain_result_{sample}\n", metrics.render().decode())
    # Sites get neither the score nor the name.
    notice = Announcement.from_training(training).model
    assert (notice.round, notice.card.missing_evaluators) == (2, 1)


def test_a_score_that_is_not_finite_is_reported(best, capsys):
    assert re.search(rf"round 3/7 .*{re.escape(CAVEAT)}", best.ran.stdout)
    assert best.ran.stderr.count("NotFinite: round ") == 1
    assert main(["describe", str(best.out)]) == 0
    assert re.search(
        r"Warning: +NotFinite: round 7: .*NaN.*accuracy at south", capsys.readouterr().out
    )


def test_the_summaries_have_the_best_model_and_its_score(best, digest, capsys):
    assert main(["watch", str(best.out)]) == 0
    for summary in (best.summary, capsys.readouterr().out.partition("Succeeded:")[2]):
        first, model, named, *_ = summary.splitlines()
        assert "round 2" in first
        assert "accuracy 0.9" in first
        assert "/global/2/" in model
        assert named == f"digest: {digest}"
        assert re.search(r"north +1,000 +0.3 +0.9", summary)
        assert "was better" not in summary


def test_the_export_and_the_output_have_it_with_its_card(best, digest, tmp_path, capsys):
    assert main(["export", str(best.out), str(tmp_path)]) == 0
    assert "round 2: accuracy 0.9" in capsys.readouterr().err
    for folder in (tmp_path, best.folder / "models/result"):
        card = (folder / "README.md").read_text()
        assert peak.read_round(folder) == 2
        assert digest in card
        assert "0.9" in card
        assert "| 0.5" not in card


def test_it_is_downloaded_and_verified(best, digest, tmp_path):
    assert main(["models", "download", str(best.out), str(tmp_path)]) == 0
    assert peak.read_round(tmp_path) == 2
    assert main(["models", "verify", str(best.out), "--digest", digest]) == 0


@pytest.mark.parametrize(("flags", "number"), [([], 2), (["--round=best"], 2), (["--round=7"], 7)])
def test_predict_chooses_its_model_as_export_does(best, monkeypatch, capsys, flags, number):
    """No recipe can run this model, so the test ends where the recipe's program would start."""
    calls = []
    monkeypatch.setattr(sdk, "run", lambda *words: calls.append(words) or 0)
    assert main(["predict", str(best.out), "-", *flags]) == 0
    [(*_, folder, _)] = calls
    assert peak.read_round(Path(folder)) == number
    assert f"using the model of round {number}\n" in capsys.readouterr().err


def test_predict_refuses_flags_that_it_would_ignore(best, capsys):
    exported = str(best.folder / "models/result")
    for flag, value in (("--round", "best"), ("--text", "Message")):
        assert main(["predict", exported, "-", flag, value]) == 1
        assert flag in capsys.readouterr().err


def test_the_notebook_and_the_tracker_have_it(best, digest):
    run = LocalRun(best.out)
    assert run.model()["w"] == [2]
    assert (run.result.model.digest, run.result.metrics) == (digest, {"accuracy": 0.9})
    assert "round 2: accuracy 0.9" in run._repr_html_()
    tags = run_data.build_run(RunDir(best.out).read_training()).tags
    found = [tags[f"fedtrain.model.{name}"] for name in ("round", "digest", "metrics")]
    assert found == ["2", digest, "accuracy 0.9 (mean over participants)"]


def test_a_later_training_continues_from_it(best, digest, tmp_path):
    earlier = shutil.copytree(best.out, tmp_path / "earlier")
    shutil.rmtree(next(earlier.glob("exchange/*/global/7")))
    later = train(tmp_path, {"rounds": 1, "model": {"from": str(earlier)}})
    assert later.status["earlier"]["model"]["digest"] == digest
    assert peak.read_round(later.model.parent) == 3


def test_a_terminal_gets_relative_paths(best, monkeypatch, capsys):
    assert f"model: {best.out}/exchange/" in best.summary
    monkeypatch.chdir(best.folder)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert main(["run", str(best.file), "--out=out", "--claim=models=models", "--quiet"]) == 0
    said = capsys.readouterr().out
    assert str(best.folder) not in said
    for line in (
        "model: out/exchange/",
        "output: models/result\n",
        "fedtrain describe out --all\n",
    ):
        assert line in said


def test_without_the_field_the_last_model_comes_with_advice(last, tmp_path, capsys):
    assert "accuracy 0.5" in last.summary.splitlines()[0]
    assert re.search(rf"fedtrain export {last.out} \S+-model-round-2 --round 2", last.summary)
    for at, flags in enumerate(([], ["--round=2"], ["--round=best"])):
        assert main(["export", str(last.out), str(out := tmp_path / str(at)), *flags]) == 0
        assert peak.read_round(out) == (2 if flags else 7)
        assert ("add --round 2" in capsys.readouterr().err) == (not flags)


def test_a_missing_model_names_the_field_that_keeps_it(last, tmp_path, capsys):
    run = shutil.copytree(last.out, tmp_path / "run")
    (run / "status.yaml").write_text(yaml.safe_dump(last.status | {"kept": []}))
    shutil.rmtree(next(run.glob("exchange/*/global/6")))
    export = ["export", str(run), str(tmp_path / "model")]
    for choice, field in (("best", "keep.metric"), ("3", "keep.best"), ("6", "keep.best")):
        assert main([*export, "--round", choice]) == 1
        assert field in capsys.readouterr().err
    assert main(export) == 0
    assert "it was not kept" in capsys.readouterr().err


@pytest.mark.release
def test_without_the_field_the_export_is_that_of_version_0_6(last, tmp_path):
    paths = unpack_release("900416c5", tmp_path / "release")
    old = train(tmp_path, LAST, PYTHONPATH=paths)
    command = [sys.executable, "-m", "fedoperator.cli", "export", old.out, tmp_path / "old"]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": paths}, check=True, timeout=120)
    assert main(["export", str(last.out), str(tmp_path / "new")]) == 0
    assert "was better" not in old.summary
    assert (last.digest, last.status["metrics"]) == (old.digest, old.status["metrics"])
    assert peak.read_round(tmp_path / "new") == peak.read_round(tmp_path / "old") == 7
