"""Every proxy setting works or gets a clear message, and no message shows a password."""

import base64
import contextlib
import os
import socket
import traceback
from collections.abc import Iterator
from pathlib import Path

import pytest
from urllib3.exceptions import ProtocolError

from fedoperator.common.errors import UsageError
from fedoperator.protocol import keys
from fedoperator.sites.agent.transport import connection, connection_errors, proxy_settings
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import (
    CertificateExpired,
    GatewayAway,
    GatewayUntrusted,
)
from fedoperator.sites.gateway_url import parse_address
from tests.support.sites.pki import Issued, Pki, Server, answering, tunneling

PASSWORD = "Sekret"


class Site:
    """A site that reaches the gateway fed.test only through a proxy on 127.0.0.1."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.pki, self.setenv = Pki(folder), monkeypatch.setenv
        self.ca, self.system = self.pki.ca("ca"), self.pki.ca("system")
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            monkeypatch.delenv(name)
        self.setenv("SSL_CERT_FILE", str(self.system.file))

    @contextlib.contextmanager
    def proxy(self, tls: Issued | None = None, gateway: Issued | None = None) -> Iterator[Server]:
        with (
            answering(gateway or self.pki.server("gateway", self.ca)) as behind,
            tunneling(behind.port, tls) as proxy,
        ):
            yield proxy

    def ask(self, proxy: str) -> None:
        self.setenv("HTTPS_PROXY", proxy)
        client = GatewayClient("https://fed.test", "north", keys.generate_key(), self.ca.file)
        assert client.request("GET", "offers") == {}

    def failure(self, proxy: str, kind: type[Exception] = GatewayAway) -> str:
        with pytest.raises(kind) as error:
            self.ask(proxy)
        assert PASSWORD not in "".join(traceback.format_exception(error.value))
        return str(error.value)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    return Site(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("form", "credentials"),
    [
        ("{}", None),
        (" HTTP://{}/ ", None),
        ("me@{}", "me:"),
        ("http://me:a%23%40b@{}", "me:a#@b"),
        ("http://me:a#1/b?c@d:e f%@{}", "me:a#1/b?c@d:e f%"),
        ("me:a://b@{}", "me:a://b"),
        ("http://CLINIC\\me:€%C3%A4@{}", "CLINIC\\me:€ä"),
    ],
)
def test_a_proxy_gets_the_credentials_of_its_url(site, form, credentials):
    with site.proxy() as proxy:
        site.ask(form.format(f"127.0.0.1:{proxy.port}"))
    (head,) = proxy.heads
    sent = head.partition("Proxy-Authorization: Basic ")[2].partition("\r\n")[0]
    assert base64.b64decode(sent).decode() == (credentials or "")


@pytest.mark.parametrize(
    ("url", "said"),
    [
        ("socks5://me:{}@127.0.0.1:1080", "SOCKS"),
        ("ftp://me:{}@127.0.0.1", "not a valid proxy URL"),
        ("http://me:{}", "not a valid proxy URL"),
        ("http://me:{}@", "not a valid proxy URL"),
        ("127.0.0.1:3128:me:{}", "not a valid proxy URL"),
        ("http://127.0.0.1:3128@me:{}", "not a valid proxy URL"),
        ("http://me:{}@127.0.0.1:99999", "not a valid proxy URL"),
        ("http://me:{}@127.0.0.1/proxy.pac", "auto-config"),
    ],
)
def test_an_unusable_proxy_is_refused_at_the_start(site, url, said):
    message = site.failure(url.format(PASSWORD), UsageError)
    assert message.startswith("HTTPS_PROXY")
    assert said in message


def test_a_password_in_the_gateways_url_is_not_shown():
    with pytest.raises(UsageError, match=r"'https://\*\*\*@fed\.test' is not a valid"):
        parse_address(f"https://me:{PASSWORD}#@fed.test")


@pytest.mark.parametrize("issuer", ["ca", "system"])
def test_an_https_proxy_is_verified_with_the_named_cas_and_the_systems(site, issuer):
    with site.proxy(site.pki.server("proxy", getattr(site, issuer))) as proxy:
        site.ask(f"https://127.0.0.1:{proxy.port}")


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_the_gateways_certificate_is_explained_through_a_proxy(site, scheme):
    tls = site.pki.server("proxy", site.system) if scheme == "https" else None
    with site.proxy(tls, site.pki.server("gateway", site.system)) as proxy:
        said = site.failure(f"{scheme}://me:{PASSWORD}@127.0.0.1:{proxy.port}", GatewayUntrusted)
    assert said.startswith("the certificate of fed.test was issued by 'system'")


def test_a_proxy_with_a_bad_certificate_is_named_and_gets_no_password(site):
    for tls, kind, what in (
        (site.pki.server("a", site.pki.ca("other")), GatewayUntrusted, "was issued by 'other'"),
        (site.pki.server("b", site.ca, (-9, -2)), CertificateExpired, "expired on"),
    ):
        with site.proxy(tls) as proxy:
            said = site.failure(f"https://me:{PASSWORD}@127.0.0.1:{proxy.port}", kind)
        assert f"of the proxy https://127.0.0.1:{proxy.port} {what}" in said
        assert proxy.heads == []


def test_a_proxy_that_is_down_is_named(site):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{closed.getsockname()[1]}"
        said = site.failure(f"http://me:{PASSWORD}@{place}")
    assert said.startswith(f"the proxy http://{place} is not responding")


@pytest.mark.parametrize(
    ("prefix", "status", "what"),
    [
        ("http://", 407, "requires authentication"),
        (f"http://me:{PASSWORD}@", 407, "rejected the user and password"),
        ("http://", 403, "refuses to connect to fed.test"),
        ("http://", 503, "cannot reach fed.test"),
        ("https://", 400, "does not speak TLS"),
    ],
)
def test_a_refusal_of_the_proxy_is_explained(site, prefix, status, what):
    with answering(None, status) as proxy:
        said = site.failure(f"{prefix}127.0.0.1:{proxy.port}")
    assert said.startswith("the proxy ")
    assert f"127.0.0.1:{proxy.port} {what}" in said


def test_a_broken_connection_names_both_the_gateway_and_the_proxy(site):
    with answering(site.pki.server("proxy", site.ca)) as proxy:
        said = site.failure(f"http://127.0.0.1:{proxy.port}")
    assert said.startswith("fed.test is not responding through the proxy http://127.0.0.1:")


@pytest.mark.parametrize(
    ("host", "no_proxy", "is_direct"),
    [
        ("localhost", "", True),
        ("[::1]", "", True),
        ("fed.intern.test", "other.test, intern.test", True),
        ("fed.intern.test", "*.intern.test", True),
        ("fed.intern.test", "other.test,*", True),
        ("fed.intern.test", "fed.intern.test:443", True),
        ("192.0.2.7", "192.0.2.0/24", True),
        ("[2001:db8::7]", "2001:db8::/32", True),
        ("fed.intern.test", "", False),
        ("fed.intern.test", "tern.test,*.tern.test,,.", False),
        ("fed.intern.test", "fed.intern.test:8443", False),
        ("192.0.2.7", "192.0.2.128/25,2001:db8::/32", False),
    ],
)
def test_no_proxy_exempts_names_and_networks(site, host, no_proxy, is_direct):
    site.setenv("HTTPS_PROXY", "http://127.0.0.1:3128")
    site.setenv("NO_PROXY", no_proxy)
    found = proxy_settings.find_proxy(parse_address(f"https://{host}"))
    assert (found is None) == is_direct


def test_a_failure_mentions_a_proxy_variable_that_is_ignored(site):
    site.setenv("HTTP_PROXY", f"http://me:{PASSWORD}@127.0.0.1:3128")
    pool = connection.GatewayPool(parse_address("https://fed.test"), None)
    said = str(connection_errors.explain(ProtocolError("reset"), pool, None))
    assert "HTTP_PROXY is ignored; set HTTPS_PROXY" in said
    assert PASSWORD not in said
