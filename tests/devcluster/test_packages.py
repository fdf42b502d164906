"""devcluster installs missing Debian packages, and disables only the services of these packages."""

import fcntl
from pathlib import Path

import pytest

from devcluster import packages, report, shell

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


@pytest.mark.system
def test_apt_waits_while_another_program_holds_its_lock(tmp_path, monkeypatch):
    # This apt has no sources, and a folder of its own for their lists.
    (tmp_path / "partial").mkdir()
    config = tmp_path / "apt.conf"
    config.write_text(
        f'Dir::State::lists "{tmp_path}"; Dir::Cache "{tmp_path}"; Dir::Etc "{tmp_path}/etc";'
    )
    monkeypatch.setenv("APT_CONFIG", str(config))
    lock = (tmp_path / "lock").open("w")
    fcntl.lockf(lock, fcntl.LOCK_EX)
    refusals = []
    run = shell.run

    def release_after_a_refusal(*command, **options):
        try:
            return run(*command, **options)
        except report.DevclusterError as error:
            refusals.append(str(error))
            lock.close()
            raise

    monkeypatch.setattr(shell, "run", release_after_a_refusal)
    packages.run_apt("update", seconds=60)
    assert len(refusals) == 1
    assert str(tmp_path / "lock") in refusals[0]

    with pytest.raises(report.DevclusterError, match="Invalid operation"):
        packages.run_apt("nonsense", seconds=60)
    assert len(refusals) == 2
