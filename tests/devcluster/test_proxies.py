"""`make proxies` fails if it cannot provide Traefik, because its tests would skip unnoticed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.system, pytest.mark.release]

PROGRAM = """
from devcluster import packages, proxies
packages.ensure = lambda needed: None  # a test must not install Debian packages
proxies.ensure()
print(proxies.find_traefik())
"""


def test_without_micromamba_only_a_traefik_on_the_path_will_do(tmp_path: Path) -> None:
    def ensure() -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-c", PROGRAM],
            cwd=Path(__file__).parents[2],
            env=os.environ | {"PATH": str(tmp_path), "FEDTRAIN_CACHE": str(tmp_path / "cache")},
            capture_output=True,
            text=True,
            timeout=60,
        )

    failed = ensure()
    assert failed.returncode == 1
    assert "install micromamba" in failed.stderr
    (tmp_path / "traefik").touch(0o755)
    assert ensure().stdout == f"{tmp_path / 'traefik'}\n"
