"""With `fedtrain run --listen`, participants train at their sites; without `--listen`, all
participants train on this machine."""

import contextlib
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import urllib3
import yaml

from benchmarks.harness.certificates import a_certificate
from fedoperator.cli import main
from fedoperator.protocol import keys
from fedoperator.runtime import local_commands, processes
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes

Said = pytest.CaptureFixture[str]


class AtSites:
    """A federation whose participant a trains on this machine, and participant b at the site
    `hospital`. The methods `ask`, `work` and `report` send requests of the site `hospital`."""

    def __init__(self, federation: Any) -> None:
        self.federation = federation
        self.key = keys.generate_key()
        self.port = local_commands.free_port()
        self.listen = ("--listen", f"127.0.0.1:{self.port}")
        self.write()

    def write(self, *, site: str = "hospital", known: str = "hospital", **spec: Any) -> None:
        """Write the training's file. known: the only site with a FederatedSite in the file."""
        plain = {"image": "none", "command": ["python", "train.py"]}
        fields = {"trainer": plain, "quorum": {"deadline": "1h"}, "evaluation": {"by": "a"}} | spec
        self.federation.of({"a": ["--part", "0"], "b": ["--part", "1"]}, **fields)
        training = yaml.safe_load(self.federation.file.read_text())
        del training["spec"]["exchange"]
        if site:
            training["spec"]["participants"][1]["site"] = site
        added = {
            "apiVersion": "fedtrain.dev/v1alpha1",
            "kind": "FederatedSite",
            "metadata": {"name": known},
            "spec": {"keys": [keys.hash_key(self.key)]},
        }
        self.federation.file.write_text(yaml.safe_dump_all([training, added]))

    def ask(self, method: str, path: str, **options: Any) -> Any:
        """Ask the gateway until it answers, as an agent does. The gateway of a killed `fedtrain
        run` ends a moment later, and a new gateway needs time to start."""
        headers = {
            "Authorization": keys.authorization_header("hospital", self.key),
            "Connection": "close",
        }
        url = f"http://127.0.0.1:{self.port}/v1/{path}"
        answers: list[Any] = []

        def answered() -> bool:
            with contextlib.suppress(urllib3.exceptions.HTTPError):
                answers.append(
                    urllib3.request(
                        method, url, headers=headers, retries=False, timeout=60, **options
                    )
                )
            return bool(answers)

        self.federation.wait_for(answered)
        return answers[0]

    def work(self) -> dict[str, Any]:
        """Wait until the gateway offers work to the site `hospital`; return the gateway's
        answer."""
        found: dict[str, Any] = {}

        def asked() -> bool:
            found.update(self.ask("GET", "offers").json())
            return bool(found.get("work"))

        self.federation.wait_for(asked)
        return found

    def report(self, **progress: Any) -> None:
        (name,) = self.work()["work"]
        assert self.ask("PUT", f"offers/{name}", json=progress).status == 204

    def participant(self) -> dict[str, Any]:
        """Participant b's entry in the `FederatedRound` of round 1."""
        _, last = self.federation.records
        found: dict[str, Any] = last["status"]["participants"][1]
        return found

    def wait_for_reason(self, reason: str) -> None:
        self.federation.wait_for(lambda: self.participant().get("reason") == reason)


@pytest.fixture
def sites(federation: Any) -> AtSites:
    return AtSites(federation)


@pytest.fixture
def agent(sites: AtSites, tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """An agent that runs at the site `hospital` and allows all requests of the coordinator."""
    out = tmp_path / "site"
    out.mkdir()
    (out / "key").write_text(sites.key)
    url = f"http://127.0.0.1:{sites.port}"
    command = [sys.executable, "-m", "fedoperator.cli", "site", "run", url, "--name=hospital"]
    with (tmp_path / "agent.log").open("w") as log:
        process = subprocess.Popen(
            [*command, f"--scripts={tmp_path}", f"--out={out}", "--yes"],
            env=os.environ,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    yield process
    process.terminate()
    process.wait(timeout=30)


def test_a_model_has_the_same_bytes_if_a_participant_trains_at_its_site(
    sites: AtSites, agent: subprocess.Popen[bytes]
) -> None:
    sites.write(rounds=1)
    result = sites.federation.run(*sites.listen)
    assert result.returncode == 0, result.stderr
    assert f"gateway listening on http://127.0.0.1:{sites.port}" in result.stdout
    assert not (sites.federation.out / "logs" / "linear-train-1-b-1.log").exists()
    digest, sites.federation.out = sites.federation.digest, sites.federation.folder / "here"
    result = sites.federation.run()
    assert result.returncode == 0, result.stderr
    assert "all participants train locally" in result.stdout
    assert sites.federation.digest == digest


@pytest.mark.release
def test_describe_says_why_a_site_waits_and_its_work_continues_while_the_coordinator_is_killed(
    sites: AtSites, capsys: Said
) -> None:
    process = sites.federation.start(*sites.listen)
    sites.report(state="Pending", reason="ConsentMissing", message="nobody has answered")
    sites.wait_for_reason("ConsentMissing")
    assert main.main(["describe", str(sites.federation.out)]) == 0
    rows = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["1", "b", "ConsentMissing", "0", "nobody", "has", "answered"] in rows
    offer = sites.federation.out / "children" / "linear-train-1-b-1" / "offer.json"
    before = offer.read_text()
    process.kill()
    process.wait()
    sites.federation.start(*sites.listen)
    sites.report(state="Ready")
    sites.federation.wait_for(lambda: sites.participant()["state"] == "Running")
    assert offer.read_text() == before


@for_release
def test_sites_wait_while_the_gateway_starts_again(sites: AtSites) -> None:
    process = sites.federation.start(*sites.listen)
    sites.work()
    (gateway,) = processes.find_marked(str(sites.federation.out / "gateway"))
    os.kill(gateway, signal.SIGKILL)
    assert sites.ask("GET", "offers").status == 200
    process.terminate()
    _, err = process.communicate(timeout=30)
    assert process.returncode == 128 + signal.SIGTERM
    assert "the gateway exited with SIGKILL; restarting" in err
    assert processes.find_marked(str(sites.federation.out / "gateway")) == []


@pytest.mark.release
def test_a_training_ends_without_a_site_that_failed_and_the_site_hears_it(sites: AtSites) -> None:
    sites.write(rounds=1)
    process = sites.federation.start(*sites.listen, "--wait-for-sites=1s")
    sites.report(state="Failed", reason="ScriptFailed", message="see the log", exit=65)
    answers = [sites.work()]

    def follow() -> None:
        while answers[-1]["work"]:
            answers.append(sites.ask("GET", f"offers?after={answers[-1]['mark']}").json())

    site = threading.Thread(target=follow, daemon=True)
    site.start()
    out, err = process.communicate(timeout=60)
    assert process.returncode == 0, err
    assert "without b (ScriptFailed)" in out
    assert (sites.participant()["state"], sites.participant()["failure"]) == ("Failed", "Data")
    site.join(timeout=10)
    assert answers[-1]["work"] == {}


@for_release
def test_an_idle_site_hears_of_an_end_that_comes_between_two_of_its_polls(sites: AtSites) -> None:
    sites.write(rounds=1)
    process = sites.federation.start(*sites.listen, "--wait-for-sites=5s")
    sites.report(state="Failed", reason="ScriptFailed", message="see the log", exit=65)
    # A poll with the current mark confirms that the site is idle, so the run won't wait for it.
    answer = sites.ask("GET", "offers").json()
    while sites.federation.status["phase"] != "Succeeded":
        answer = sites.ask("GET", f"offers?after={answer['mark']}").json()
    time.sleep(0.5)  # a slow line

    def has_heard() -> bool:
        last = sites.ask("GET", "offers").json()
        (notice,) = last["trainings"].values()
        return notice["phase"] == "Succeeded" and last["work"] == {}

    sites.federation.wait_for(has_heard)
    _, err = process.communicate(timeout=60)
    assert process.returncode == 0, err


@for_release
@pytest.mark.parametrize("first", ["a", "b"])
def test_the_run_keeps_listening_after_the_script_has_failed_at_a_site_that_it_needs(
    sites: AtSites, first: str
) -> None:
    """The site fails to train, or to make the initial model if its participant is the first."""
    sites.write(rounds=1, retries=0, quorum={"minimum": 2, "deadline": "1h"})
    training, site = yaml.safe_load_all(sites.federation.file.read_text())
    training["spec"]["participants"].sort(key=lambda one: one["name"] != first)
    sites.federation.file.write_text(yaml.safe_dump_all([training, site]))
    process = sites.federation.start(*sites.listen)
    sites.report(state="Failed", reason="BadData", message="see the log", exit=65)
    sites.federation.wait_for(
        lambda: process.poll() is not None or any(n.endswith("-b-4") for n in fail_all(sites))
    )
    assert process.poll() is None


def fail_all(sites: AtSites) -> list[str]:
    """Report that the script has failed in each open task of the site; return their ids."""
    work = sites.work()["work"]
    names = [name for name, entry in work.items() if entry["state"] != "Failed"]
    for name in names:
        sites.ask("PUT", f"offers/{name}", json={"state": "Failed", "reason": "Bad", "exit": 65})
    return names


def test_a_sites_only_key_is_revoked_and_restored_by_editing_the_file(sites: AtSites) -> None:
    sites.federation.start(*sites.listen)
    assert sites.ask("GET", "offers").status == 200
    *others, site = yaml.safe_load_all(sites.federation.file.read_text())
    sites.federation.file.write_text(yaml.safe_dump_all([*others, site | {"spec": {"keys": []}}]))
    sites.federation.wait_for(lambda: sites.ask("GET", "offers").status == 401)
    sites.write()
    sites.federation.wait_for(lambda: sites.ask("GET", "offers").status == 200)


@for_release
def test_a_certificate_is_renewed_by_moving_symbolic_links(sites: AtSites, tmp_path: Path) -> None:
    links = tmp_path / "fullchain.pem", tmp_path / "privkey.pem"

    def renew(name: str) -> str:
        files = a_certificate(tmp_path, name)
        for link, file in zip(links, files, strict=True):
            link.unlink(missing_ok=True)
            link.symlink_to(file)
        return files[0].read_text()

    def is_served(certificate: str) -> bool:
        with contextlib.suppress(ConnectionRefusedError):
            return ssl.get_server_certificate(("127.0.0.1", sites.port), timeout=60) == certificate
        return False

    old = renew("old.test")
    sites.federation.start(*sites.listen, f"--tls-cert={links[0]}", f"--tls-key={links[1]}")
    sites.federation.wait_for(lambda: is_served(old))
    assert is_served(renew("new.test"))


def a_foreign_certificate(sites: AtSites) -> tuple[str, ...]:
    """Options of `fedtrain run` that combine a certificate with another certificate's key."""
    certificate, _ = a_certificate(sites.federation.folder, "127.0.0.1")
    _, key = a_certificate(sites.federation.folder, "localhost")
    return (*sites.listen, "--tls-cert", str(certificate), "--tls-key", str(key))


@pytest.mark.parametrize(
    ("change", "options", "sentence"),
    [
        (
            {"known": "bank"},
            lambda sites: sites.listen,
            "spec.participants[1].site: the file has no FederatedSite hospital; "
            "run `fedtrain site invite`",
        ),
        ({"site": ""}, lambda sites: sites.listen, "--listen: no participant has a site; "),
        (
            {},
            lambda sites: ("--listen", f"0.0.0.0:{sites.port}"),
            "--listen: sites would send keys and updates without encryption; add --tls-cert and",
        ),
        (
            {},
            lambda sites: (*sites.listen, "--tls-cert", "a.pem"),
            "--tls-cert and --tls-key must be used together, and require --listen",
        ),
        ({}, a_foreign_certificate, "does not match --tls-key"),
    ],
    ids=["an unknown site", "no site", "no encryption", "no key", "a key that does not fit"],
)
def test_listening_is_refused_with_the_remedy(
    sites: AtSites,
    change: dict[str, str],
    options: Callable[[AtSites], tuple[str, ...]],
    sentence: str,
    capsys: Said,
) -> None:
    sites.write(**change)
    out = str(sites.federation.out)
    assert main.main(["run", str(sites.federation.file), "--out", out, *options(sites)]) == 1
    assert sentence in capsys.readouterr().err


def test_an_address_in_use_is_refused(sites: AtSites, capsys: Said) -> None:
    with socket.create_server(("127.0.0.1", sites.port)):
        out = str(sites.federation.out)
        arguments = ["run", str(sites.federation.file), "--out", out, *sites.listen]
        assert main.main(arguments) == 1
    sentence = f"--listen: port {sites.port} is already in use; free it or choose another port"
    assert sentence in capsys.readouterr().err
