"""Types the privacy guide's commands for a cluster, on two nodes with disks and no internet."""

import re
import time

import pytest

from devcluster import binaries, cluster, stack
from devcluster.layout import Layout
from tests.support.docs import DOCS, ROOT, commands, run

pytestmark = [pytest.mark.cluster, pytest.mark.release]

HOSPITALS = {"north", "south", "west", "east", "central"}


def test_the_guide_ends_with_scores_and_a_model_that_classifies(tmp_path):
    folder, said = tmp_path / "clone", {}
    folder.mkdir()
    (tmp_path / "tools").mkdir()
    for name in ("charts", "examples"):
        (folder / name).symlink_to(ROOT / name)
    for name in ("helm", "kubectl"):
        (tmp_path / "tools" / name).symlink_to(binaries.built(name))
    (install,) = (c for c in commands(DOCS / "tutorial" / "cluster.md") if "image.repository" in c)
    guide = commands(DOCS / "how-to" / "differential-privacy.md")
    typed = [install, *(command for command in guide if re.search("consortium|triage -n", command))]
    with cluster.temporary(Layout(nodes=2, storage=("disk",))):
        repository, _, tag = stack.load_controller().rpartition(":")
        images = {"controller": f"{repository},image.tag={tag}", "recipes": stack.load_recipes()}
        for command in typed:
            own = re.sub(
                r"registry\.example\.com/fedtrain/(\w+)\S*", lambda m: images[m[1]], command
            )
            began = time.monotonic()
            output = run(own, folder, seconds=1800, KUBECONFIG=str(cluster.kubeconfig()))
            print(f"$ {command}\n{output}({time.monotonic() - began:.0f} s)", flush=True)
            said[command.split()[1]] = output

    rows = re.findall(r"^(\w+) +\d+ +([\d.]+) +([\d.]+) +([\d.]+)", said["watch"], re.M)
    assert {name for name, *_ in rows} == HOSPITALS
    initial, alone, together = (sum(float(row[n]) for row in rows) for n in (1, 2, 3))
    assert initial < alone < together
    north = next(float(row[3]) for row in rows if row[0] == "north")
    exported = re.search(r"accuracy ([\d.]+)", said["predict"])
    assert float(exported[1]) == pytest.approx(north, abs=1e-4)
