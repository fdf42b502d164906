"""Only the page that the printed link opens can read or change anything."""

import argparse
import contextlib
import functools
import http.server
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml

from benchmarks.harness.certificates import a_certificate
from devcluster.ports import free_ports
from fedoperator.cli import main
from fedoperator.cli.commands.ui import guard, server, target
from fedoperator.owner.form import request_form
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from tests.support.sites.consent_answers import NAME
from tests.support.sites.offers import NOW, an_offer
from tests.support.ui import Ui, serving

pytestmark = pytest.mark.processes

ELSEWHERE = "elsewhere.example"


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Path]]:
    """A site with a request, and a suspended local run."""
    site, run = tmp_path_factory.mktemp("site"), tmp_path_factory.mktemp("run")
    FileConsentStore(site / "consents").check(an_offer(), NOW)
    trainer = {"image": "none", "command": ["false"]}
    spec = {"rounds": 1, "trainer": trainer, "participants": [{"name": "north"}]}
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = {**about, "metadata": {"name": "digits"}, "spec": spec | {"suspend": True}}
    (run / "training.yaml").write_text(yaml.safe_dump(document))
    assert main.main(["run", str(run / "training.yaml"), f"--out={run / 'out'}"]) == 3
    with RunDir(site).lock():  # as a running agent does, so that a trial can be requested
        yield {"site": site, "run": run / "out"}


@pytest.fixture(scope="module")
def servers(folders: dict[str, Path]) -> Iterator[dict[str, Ui]]:
    with contextlib.ExitStack() as stack:
        yield {kind: stack.enter_context(serving(f"--out={out}")) for kind, out in folders.items()}


def list_routes(out: Path) -> list[tuple[str, str]]:
    """All routes that the server has for this folder, so that a new one cannot be forgotten."""
    shown = target.resolve(argparse.Namespace(out=out, namespace=None))
    app = server.Server(shown, guard.Guard(token="", hostname="")).build_app()
    return [
        (route.method, route.resource.canonical.replace("{name}", "digits"))
        for route in app.router.routes()
    ]


def fill_form(site: Path) -> dict[str, str]:
    form = request_form.build(FileConsentStore(site / "consents").read(NAME), on_cluster=False)
    hidden = {"name": form.name, "training": form.training, "shown": form.shown}
    return hidden | {field.name: field.value for field in form.fields}


def read_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.promise
@pytest.mark.parametrize("kind", ["site", "run"])
def test_every_route_needs_the_token_the_host_and_the_origin(folders, servers, kind):
    ui, out, routes = servers[kind], folders[kind], list_routes(folders[kind])
    port = urlsplit(ui.link).port
    assert {method for method, _ in routes} == {"GET", "HEAD", "POST"}
    for method, path in routes:
        form = fill_form(folders["site"]) if method == "POST" else None
        ask, before = functools.partial(ui.ask, method, form=form), read_files(out)
        wrong_tokens = ("x", ui.token[:-1], f"{ui.token}x", ui.token.swapcase(), "%C3%B6", "")
        origins = (f"http://{ELSEWHERE}", f"http://127.0.0.1:{port + 1}", "null", "")
        hosts = (f"{ELSEWHERE}:{port}", f"127.0.0.1.{ELSEWHERE}", f"{ELSEWHERE}@localhost", "")
        refused = [
            *(ask(path.replace("{token}", token)) for token in wrong_tokens),
            ask(path.removeprefix("/{token}") or "/", Cookie=f"token={ui.token}"),
            *(ask(path, Origin=origin) for origin in origins),
            *(ask(path, Host=host, Origin=form and f"http://{host}") for host in hosts),
            *([ask(path, Origin=None)] if form else []),
        ]
        assert {answer.status for answer in refused} == {403}, (method, path)
        assert not any(word in str(refused) for word in ("digits", ui.token))
        assert read_files(out) == before
        if form:
            assert ui.ask("GET", path).status == 405
        admitted = ask(path)
        # The run's file suspends it, and the site's request has none of these other steps.
        unfit = "resume", "change", "roster", "limit", "exempt", "charge", "other-people"
        assert admitted.status in ({422} if path.endswith(unfit) else {200, 302}), admitted
        if path.endswith(("try", "stop", "allow", "refuse")):
            assert read_files(out) != before
        for answer in (admitted, *refused):
            assert answer.headers["Cache-Control"] == "no-store"
            assert answer.headers["Referrer-Policy"] == "no-referrer"
            assert answer.headers["Content-Security-Policy"] == "frame-ancestors 'none'"
            assert not {"Set-Cookie", "Access-Control-Allow-Origin"} & answer.headers.keys()


ATTEMPTS = """async ([link, values]) => {
  const body = new URLSearchParams(values);
  await fetch(`${link}site/allow`, {method: "POST", mode: "no-cors", body}).catch(() => {});
  const frame = document.body.appendChild(document.createElement("iframe"));
  await new Promise((onload) => Object.assign(frame, {onload, src: `${link}site`}));
  return fetch(`${link}site`).then((response) => response.text(), () => "unreadable");
}"""


@pytest.mark.promise
def test_a_page_on_another_port_cannot_use_even_a_leaked_token(folders, servers, reader, tmp_path):
    ui, before = servers["site"], read_files(folders["site"])
    files = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), files) as other:
        threading.Thread(target=other.serve_forever, daemon=True).start()
        try:
            with reader.reading(f"http://127.0.0.1:{other.server_port}/") as page:
                assert (
                    page.evaluate(ATTEMPTS, [ui.link, fill_form(folders["site"])]) == "unreadable"
                )
                assert NAME not in page.frames[1].content()
        finally:
            other.shutdown()
    assert any("frame-ancestors" in complaint for complaint in reader.complaints)
    assert read_files(folders["site"]) == before


def test_a_tunnel_may_change_the_port_and_other_programs_may_set_cookies(folders, servers):
    tunnel = {"Host": "localhost:9", "Origin": "http://localhost:9", "Cookie": "a=" + "b" * 20_000}
    ui, form = servers["site"], fill_form(folders["site"])
    assert ui.ask("POST", "/{token}/site/allow", form, **tunnel).status == 200
    assert ui.ask("GET", "/{token}/", **tunnel).headers["Location"] == f"/{ui.token}/site"


@pytest.mark.promise
def test_a_name_cannot_lead_out_of_the_consents(folders, servers):
    (folders["site"] / "other.yaml").write_text("")
    answer = servers["site"].ask("POST", "/{token}/site/withdraw", {"name": "../other"})
    assert (answer.status, answer.text) == (422, "'../other' is not the name of a request")


def test_only_the_link_shows_the_token(servers):
    ui = servers["run"]
    with socket.create_connection(("127.0.0.1", urlsplit(ui.link).port), 60) as connection:
        connection.sendall(f"GET /{ui.token}/ HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        assert b" 302 " in connection.recv(4096)
        connection.sendall(f"GET /{ui.token}/ \x01 HTTP/1.1\r\n\r\n".encode())
        assert b" 400 " in connection.recv(4096)
    assert "/TOKEN/" in ui.output.read_text()
    assert ui.output.read_text().count(ui.token) == 1
    assert ui.token != servers["site"].token


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--listen=0.0.0.0:8470"], "without encryption"),
        ([f"--hostname={ELSEWHERE}"], "without encryption"),
        (["--listen=0.0.0.0:8470", "--tls-cert=a", "--tls-key=b"], "add --hostname"),
        (["--tls-cert=a"], "must be used together"),
        (["--tls-cert=a", "--tls-key=b"], "No such file"),
        (["--out=no/such/folder"], "is not the directory"),
        (["-n", "team"], "leave out one"),
    ],
)
def test_a_wrong_start_is_explained(folders, capsys, arguments, words):
    assert main.main(["ui", f"--out={folders['site']}", *arguments]) == 1
    assert words in capsys.readouterr().err


@pytest.mark.release
def test_with_tls_the_server_answers_to_its_name(folders, tmp_path):
    certificate, key = a_certificate(tmp_path, "127.0.0.1")
    trust, (port,) = ssl.create_default_context(cafile=certificate), free_ports(1)
    tls = f"--tls-cert={certificate}", f"--tls-key={key}", f"--listen=127.0.0.1:{port}"
    with serving(f"--out={folders['site']}", *tls, "--hostname=Site.example") as ui:
        assert ui.origin == f"https://site.example:{port}"
        here = Ui(ui.process, ui.link.replace("site.example", "127.0.0.1"), ui.output)
        ask = functools.partial(here.ask, "POST", "/{token}/site/withdraw", {"name": NAME}, trust)
        assert ask(Host="site.example", Origin="http://site.example").status == 403
        assert ask(Host=ELSEWHERE, Origin=f"https://{ELSEWHERE}").status == 403
        assert ask(Host="site.example", Origin="https://site.example").status == 200


def test_the_directory_needs_no_flag(folders, capsys):
    assert main.main(["ui", str(folders["site"]), "--tls-cert=a"]) == 1
    assert "must be used together" in capsys.readouterr().err, "which is checked after DIR"
