"""Each of `init`, `site invite`, `validate` and `plan` accepts what the one before it wrote.

Neither `validate` nor `plan` looks at an earlier training, so cases with --from belong in
test_second_training.py.
"""

import json
import shlex

import pytest

from benchmarks.gpu_memory.rows import LLAMA_8B
from fedoperator.cli import main
from fedoperator.client import manifest
from fedtrain.contract import RECIPES
from tests.support.docs import DOCS, ROOT, blocks, commands
from tests.support.sites.invitations import a_manifest, a_project
from tests.support.tiers import crossed

pytestmark = pytest.mark.thorough  # `plan` takes a second to calibrate shared noise

URL = "--url=https://fed.example.org:8443"
TWO, THREE = ("north", "south", URL), ("north", "south", "west", URL)
BUDGET = ("--epsilon=3", "--person=mrn")
SEALED = ("--holders=south,west", "--norm-bound=2")
PROTECTIONS = {  # the flags, and the noise and key holders that they ask for
    "none": (THREE, None, None),
    "local": ((*TWO, *BUDGET), "Local", None),
    "shared": ((*THREE, "--epsilon=3", "--one-record-per-person"), "Shared", ["north", "south"]),
    "chosen": ((*THREE, *BUDGET, SEALED[0], "--colluders=2"), "Shared", ["south", "west"]),
    "sealed": ((*THREE, *SEALED), None, ["south", "west"]),
}
FINE_TUNING = "  personalization: {fineTune: {parameters: {epochs: 2, schedule: Linear}}}\n"


def write_source(folder, source):
    if source == "README":
        return a_manifest(folder, next(blocks(ROOT / "README.md", "yaml"))[1] + FINE_TUNING)
    return a_project(folder, None, source)


@pytest.fixture
def chain(tmp_path, capsys):
    """Invites, validates and plans. Returns the spec, and what `invite` has printed."""
    (base := tmp_path / "base").mkdir()
    (base / "config.json").write_text(json.dumps(LLAMA_8B))  # so that `plan` asks no hub

    def run(file, *words):
        assert main.main(["site", "invite", *words, f"--to={file}"]) == 0
        printed = capsys.readouterr().out
        assert main.main(["validate", str(file)]) == 0
        assert main.main(["plan", str(file), f"--model={base}"]) == 0
        capsys.readouterr()
        return manifest.load(str(file)).training["spec"], printed

    return run


@pytest.mark.parametrize("protection", PROTECTIONS)
@pytest.mark.parametrize("source", [*RECIPES, "README"])
def test_each_manifest_takes_each_protection(tmp_path, chain, source, protection):
    words, noise, holders = PROTECTIONS[protection]
    spec, printed = chain(write_source(tmp_path, source), *words)
    privacy = spec.get("privacy", {})
    assert (privacy.get("noise"), privacy.get("keyHolders")) == (noise, holders)
    edits = [line for line in printed.splitlines() if line.startswith("  spec.")]
    assert [line for line in edits if ", because " not in line] == [
        f"  spec.participants: now {', '.join(one['name'] for one in spec['participants'])}"
    ]
    if source == "SFT":
        assert ("memorization" in spec["evaluation"]) == (noise is None)
        assert ("spec.evaluation: removed memorization" in printed) == bool(noise)
    if source == "README":
        assert ("weight" in spec) == (protection == "sealed")
        assert "fineTune" in spec["personalization"]
    if protection == "sealed":
        assert (spec["strategy"]["normBound"], spec["weight"]) == (2, {"by": "Uniform"})


@pytest.mark.parametrize(("recipe", "protection"), crossed([*RECIPES], ["local", "none", "chosen"]))
def test_a_rehearsal_keeps_a_budget(tmp_path, chain, recipe, protection):
    words, noise, _ = PROTECTIONS[protection]
    spec, _ = chain(a_project(tmp_path, 8.0, recipe), *words)
    assert spec["privacy"]["noise"] == (noise or "Shared")


@pytest.mark.parametrize(
    ("first", "second"), [((*THREE, *SEALED), BUDGET), ((*TWO, *BUDGET), (*THREE, *SEALED))]
)
def test_a_second_protection_can_follow_the_first(tmp_path, chain, first, second):
    chain(file := write_source(tmp_path, "SFT"), *first)
    privacy = chain(file, *second)[0]["privacy"]
    assert (privacy["budget"]["epsilon"], privacy["keyHolders"]) == (3, ["south", "west"])


@pytest.mark.parametrize("protection", ["local", "shared", "sealed"])
def test_a_tuned_manifest_loses_only_what_its_protection_forbids(tmp_path, chain, protection):
    with manifest.edit(file := write_source(tmp_path, "README")) as found:
        spec = found.training["spec"]
        del spec["personalization"]
        spec["recipe"] |= {"duration": "5m", "headStart": True, "packing": True, "fsdp": True}
        spec |= {"weight": {"by": "Tokens"}, "adapters": {"rank": 8}, "optimizerState": "Keep"}
        spec |= {"stop": {"metric": "loss", "patience": 2}, "keep": {"best": 2, "metric": "loss"}}
        spec["result"] = "Best"
    words, noise, _ = PROTECTIONS[protection]
    spec, printed = chain(file, *words)
    assert ["result" in spec, "metric" in spec["keep"]] == [noise is None] * 2
    assert ("spec.result: removed, because" in printed) == bool(noise)
    assert ["stop" in spec, "fsdp" in spec["recipe"]] == [noise is None] * 2
    assert ("optimizerState" in spec) == (noise != "Shared")


@pytest.mark.parametrize(
    ("words", "cause"), [(BUDGET, "spec.recipe.images"), (SEALED[:1], "add --norm-bound")]
)
def test_what_needs_a_decision_is_left_to_the_user(tmp_path, capsys, words, cause):
    with manifest.edit(file := a_project(tmp_path, None, "SFT")) as found:
        found.training["spec"]["recipe"]["images"] = True
    before = file.read_text()
    assert main.main(["site", "invite", *THREE, *words, f"--to={file}"]) == 1
    assert cause in capsys.readouterr().err
    assert file.read_text() == before


def test_the_tutorial_gets_a_short_summary_and_the_address_that_it_uses(tmp_path, chain):
    typed = commands(DOCS / "tutorial" / "sites.md")
    at = next(index for index, command in enumerate(typed) if "site invite" in command)
    _, printed = chain(a_project(tmp_path, None), *shlex.split(typed[at])[3:])
    summary = printed.partition("\n\n")[0].splitlines()
    sections = "rounds recipe evaluation keep participants exchange quorum strategy privacy"
    changed = [*dict.fromkeys(line.partition(":")[0] for line in summary[1:-1])]
    assert changed == [f"  spec.{name}" for name in sections.split()]
    assert "  spec.participants: now north, south, west" in summary
    assert any(line.startswith("  spec.strategy:") and "FedAdam" in line for line in summary)
    assert all("--listen 127.0.0.1:8443" in text for text in (printed, typed[at + 1]))


@pytest.mark.promise
@pytest.mark.parametrize(
    ("host", "address"),
    [("localhost", "127.0.0.1:443"), ("[::1]", "'[::1]:443'"), ("example.org", "0.0.0.0:443")],
)
def test_no_invitation_chooses_the_owners_folder(tmp_path, chain, host, address):
    _, printed = chain(a_project(tmp_path, None), "north", f"--url=https://{host}")
    (line,) = (line for line in printed.splitlines() if "--join" in line)
    assert "--out" not in shlex.split(line)
    assert ("--out NAME" in printed) == (host != "example.org")
    assert f"--listen {address} " in printed
