"""In a real browser, a run's page and report say which variant it is, and hide its secrets."""

import pytest
from playwright.sync_api import expect

from fedoperator.cli import main
from tests.support.sites.terminals import Terminal
from tests.support.ui import serving

pytestmark = [pytest.mark.processes, pytest.mark.release]

MANIFEST = """\
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: tickets}
spec:
  rounds: 2
  trainer: {command: [python, train.py], env: [{name: TOKEN, value: first-secret}]}
  participants: [{name: north}, {name: south}]
"""
SCRIPT = """
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(4, np.float32)}
for rnd in rounds(model):
    model["w"] += 1
    rnd.submit(samples=10)
"""


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """Has the variant `half`, and `back`, which continues from its first round."""
    folder = tmp_path_factory.mktemp("variants")
    (folder / "f.yaml").write_text(MANIFEST)
    (folder / "train.py").write_text(SCRIPT)
    half = "half --set selection.fraction=0.5 --set trainer.env[TOKEN].value=second-secret"
    for flags in (half, f"back --set rounds=1 --set model.from={folder}/half@1"):
        with Terminal(f"fedtrain run f.yaml --out {flags}", folder) as run:
            assert run.ends() == 0, run.text
    return folder


def test_a_variant_shows_its_overrides_and_its_spec(home, reader):
    with serving(str(home / "half")) as ui, reader.reading(ui.link) as page:
        expect(page.locator("h1")).to_have_text("tickets in half")
        expect(page.locator("header")).to_contain_text("selection.fraction=0.5")
        page.locator("#spec > summary").press("Enter")
        expect(page.locator("#spec pre")).to_contain_text("name: TOKEN")
        assert "-secret" not in page.content()
    assert reader.complaints == []


def test_each_variant_has_a_report_of_its_own_that_names_the_earlier_run(home, reader, capsys):
    for name in ("half", "back"):
        assert main.main(["report", str(home / name)]) == 0
    for name in ("half", "back"):
        with reader.reading((home / name / "tickets.html").as_uri()) as page:
            assert page.title() == f"tickets in {name} - fedtrain report"
            assert "-secret" not in page.content()
            origin = page.locator("#how-good").inner_text()
    assert main.main(["describe", str(home / "back")]) == 0
    described = capsys.readouterr().out
    assert all("tickets in half (round 1)" in text for text in (origin, described))
    assert "rounds=1 model.from=half@1" in described
    assert reader.complaints == []
