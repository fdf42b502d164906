"""Write requirements/, the packages of each image with their hashes: `python -m release.pins`.

    pip install --require-hashes -r requirements/controller.txt

The versions of the packages come from constraints.txt. requirements/ has a hash for each file of a
package's version, for any platform and Python, and pip refuses all other files. constraints.txt has
no hashes: with hashes, pip would refuse every package on its command line that constraints.txt does
not list.
"""

import os
import subprocess
import tomllib
from pathlib import Path

from release import tools

ROOT = Path(__file__).parents[1]
EXTRAS = {
    "controller": ("operator", "hub"),
    "tracker": ("tracking",),
    "trainer": ("trainer", "signing"),
    "recipes": ("trainer", "signing", "hf", "recipes", "operator", "local"),
}
"""Image → its groups of optional dependencies in pyproject.toml."""

HEADER = """\
# Made by `make pins` from pyproject.toml ({extra}) and constraints.txt; do not edit.
#   pip install --require-hashes -r requirements/{image}.txt
"""


def wanted(image: str) -> list[str]:
    """Return the dependencies of an image in pyproject.toml."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    found = [*project["dependencies"]]
    for extra in EXTRAS[image]:
        found += project["optional-dependencies"][extra]
    # Leave out references from one group of dependencies to another, because EXTRAS lists both
    # groups.
    return [each for each in found if not each.startswith(f"{project['name']}[")]


def pinned(image: str) -> str:
    """Return the text of requirements/{image}.txt: the image's dependencies, also indirect ones.

    uv asks the package index for the versions and hashes.

    Raises CalledProcessError.
    """
    options = ["--quiet", "--universal", "--python-version", "3.15", "--no-header", "--no-annotate"]
    options += ["--generate-hashes", "--constraint", "constraints.txt", "--no-emit-index-url"]
    # uv reads the certificates from SSL_CERT_FILE, and not from PIP_CERT.
    certificates = os.environ.get("PIP_CERT") or os.environ.get("SSL_CERT_FILE")
    environment = os.environ | ({"SSL_CERT_FILE": certificates} if certificates else {})
    compiled = subprocess.run(
        [tools.program("uv"), "pip", "compile", *options, "-"],
        cwd=ROOT,
        env=environment,
        input="\n".join(wanted(image)),
        check=True,
        capture_output=True,
        text=True,
        timeout=600,
    )
    return HEADER.format(image=image, extra=f"[{','.join(EXTRAS[image])}]") + compiled.stdout


def main() -> None:
    for image in EXTRAS:
        (ROOT / "requirements" / f"{image}.txt").write_text(pinned(image))


if __name__ == "__main__":
    main()
