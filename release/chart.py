"""Pack the chart into dist/, with the names of a release's images in it:
`python -m release.chart REGISTRY`."""

import argparse
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import yaml

from devcluster import binaries

ROOT = Path(__file__).parents[1]


def parse_registry(text: str) -> str:
    """Refuse a name without a host, which nodes would look up in their default registry."""
    if not re.fullmatch(r"[-a-z0-9]+([.:][-a-z0-9]+)+(/[-a-z0-9._]+)*", text):
        remedy = "set REGISTRY to where the images are pushed, like registry.example.com/fedtrain"
        raise argparse.ArgumentTypeError(f"{text!r} names no registry's host; {remedy}")
    return text


def name_images(chart: Path, registry: str) -> None:
    """Make the images in `registry` the defaults of a copy of the chart, keeping its comments."""
    about, values = chart / "Chart.yaml", chart / "values.yaml"
    version, text = yaml.safe_load(about.read_text())["appVersion"], values.read_text()
    for field, image in (
        ("\n  repository:", "controller"),
        ("\n    repository:", "tracker"),
        ("\n  recipesImage:", f"recipes:{version}"),
    ):
        before, after = text.split(f'{field} ""')
        text = f"{before}{field} {registry}/{image}{after}"
    values.write_text(text)
    about.write_text(about.read_text().replace("registry.example.com/fedtrain/", f"{registry}/"))


def link_runbooks(chart: Path, source: str) -> None:
    """Let the alerts of a copy of the chart link to their runbooks in a repository on GitHub."""
    values = chart / "values.yaml"
    version = yaml.safe_load((chart / "Chart.yaml").read_text())["appVersion"]
    page = f"{source.rstrip('/')}/blob/v{version}/docs/how-to/monitoring.md"
    values.write_text(values.read_text().replace('runbookUrl: ""', f"runbookUrl: {page}"))


def pack(helm: Path, registry: str, folder: Path, source: str = "") -> None:
    """Check the chart and write its archive into `folder`. Raises CalledProcessError."""
    with tempfile.TemporaryDirectory() as work:
        chart = Path(work) / "fedtrain"
        shutil.copytree(ROOT / "charts" / "fedtrain", chart)
        name_images(chart, registry)
        if source:
            link_runbooks(chart, source)
        subprocess.run([helm, "lint", "--strict", chart], check=True, timeout=120)
        subprocess.run([helm, "package", "--destination", folder, chart], check=True, timeout=120)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m release.chart", description=__doc__)
    parser.add_argument("registry", type=parse_registry, metavar="REGISTRY")
    parser.add_argument("--source", default="", help="address of the repository, for the runbooks")
    given = parser.parse_args()
    pack(binaries.built("helm"), given.registry, ROOT / "dist", given.source)
