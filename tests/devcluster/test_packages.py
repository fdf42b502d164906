"""devcluster installs missing Debian packages, and disables only the services of these packages."""

from pathlib import Path

import pytest

from devcluster import packages, shell

pytestmark = pytest.mark.release


def test_services_that_were_there_before_keep_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disabled: list[str] = []

    def run(*command: str, **_: object) -> None:
        if command[:2] == ("apt-get", "install"):
            (tmp_path / "prometheus.service").touch()
        elif command[0] == "systemctl":
            disabled.append(command[-1])

    (tmp_path / "docker-registry.service").touch()
    monkeypatch.setattr(shell, "run", run)
    monkeypatch.setattr(shell, "has", lambda _: True)
    monkeypatch.setattr(packages, "UNITS", tmp_path)
    monkeypatch.setattr(packages, "SYSTEMD", tmp_path)
    packages.ensure({"prometheus": str(tmp_path / "promtool")})
    assert disabled == ["prometheus"]
