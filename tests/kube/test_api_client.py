"""The operator and the command line reach the API server wherever kubectl does."""

import contextlib
import http.server
import json
import os
import socket
import threading
from pathlib import Path

import pytest
import websocket
from kubernetes.stream import ws_client

from fedoperator.client.kube import ApiError, KubeClient
from fedoperator.common.errors import UsageError
from fedoperator.kube import api_session
from tests.support.sites.pki import Pki, answering, tunneling


@pytest.fixture(autouse=True)
def _on_this_machine(monkeypatch):
    """No proxy is set, and every host is this machine."""
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *a, **k: resolve("127.0.0.1", *a, **k))


def a_kubeconfig(ca: Path, server: str, **more: object) -> Path:
    cluster = {"server": f"https://{server}", "certificate-authority": str(ca), **more}
    document = {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": {"token": "t"}}],
    }
    ca.with_name("config").write_text(json.dumps(document))
    return ca.with_name("config")


@pytest.mark.parametrize(
    ("host", "no_proxy", "is_direct"),
    [
        ("192.0.2.1", ".svc,192.0.2.0/24", True),
        ("192.0.2.1", ".svc,192.0.2.128/25", False),
        ("[2001:db8::1]", "2001:db8::/32", True),
        ("fed.test", "*.test", True),
        ("127.0.0.1", "", True),
    ],
)
def test_no_proxy_exempts_the_api_server(tmp_path, monkeypatch, host, no_proxy, is_direct):
    ca = Pki(tmp_path).ca("ca")
    with answering(Pki(tmp_path).server("api", ca)) as api, tunneling(api.port, None) as proxy:
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{proxy.port}")
        monkeypatch.setenv("no_proxy", no_proxy)
        server = f"{host}:{api.port}"
        of_operator = api_session.find_proxy(api_session.Configuration(host=f"https://{server}"))
        assert (of_operator is None) == is_direct

        config = a_kubeconfig(ca.file, server, **{"tls-server-name": "fed.test"})
        command = KubeClient("default", config).fork()
        assert command.read("/version") == {}
        with pytest.raises(websocket.WebSocketBadStatusException):  # as `exec` in a pod begins
            ws_client.create_websocket(command.client.configuration, f"wss://{server}/exec")
    assert (len(api.heads), len(proxy.heads)) == (2, 0 if is_direct else 2)


def test_a_first_read_is_repeated_only_if_the_api_server_is_busy(tmp_path):
    """It responds with 429 while it fills its cache of a new CRD."""
    codes = [503, 429, 200]

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(codes.pop(0))
            self.end_headers()
            self.wfile.write(b"{}")

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as api:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        config = a_kubeconfig(Pki(tmp_path).ca("ca").file, f"127.0.0.1:{api.server_port}")
        config.write_text(config.read_text().replace("https://", "http://"))
        command = KubeClient("default", config)
        try:
            with pytest.raises(ApiError, match="503"):
                command.read("/version")
            assert command.read("/version") == {}
        finally:
            api.shutdown()


def test_the_proxy_of_a_kubeconfig_is_used_even_for_loopback(tmp_path):
    ca = Pki(tmp_path).ca("ca")
    with answering(Pki(tmp_path).server("api", ca)) as api, tunneling(api.port, None) as proxy:
        named = {"proxy-url": f"http://127.0.0.1:{proxy.port}"}
        KubeClient("default", a_kubeconfig(ca.file, f"127.0.0.1:{api.port}", **named)).read("/")
    assert len(proxy.heads) == 1


@pytest.mark.parametrize(
    ("trusted", "host", "is_accepted"),
    [("old", "fed.test", True), ("other", "fed.test", False), ("old", "other.test", False)],
)
def test_an_old_ca_is_verified(tmp_path, trusted, host, is_accepted):
    pki = Pki(tmp_path, has_key_identifiers=False)
    pki.ca("other")
    with answering(pki.server("api", pki.ca("old"))) as api:
        config = a_kubeconfig(tmp_path / f"{trusted}.crt", f"{host}:{api.port}")
        with contextlib.nullcontext() if is_accepted else pytest.raises(UsageError):
            KubeClient("default", config).fork().read("/version")
    assert len(api.heads) == is_accepted


def test_a_damaged_ca_is_named(tmp_path):
    (tmp_path / "ca.crt").write_text("no certificate")
    with pytest.raises(UsageError, match="certificate-authority"):
        KubeClient("default", a_kubeconfig(tmp_path / "ca.crt", "fed.test"))
