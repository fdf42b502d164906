"""A site presents its client certificate, and is told when the gateway's proxy wants another."""

import ssl

import pytest
from cryptography.hazmat.primitives import serialization

from fedoperator.common.errors import UsageError
from fedoperator.protocol import keys
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.client_certificate import ClientCertificate
from fedoperator.sites.agent.transport.errors import ClientCertificateRefused, GatewayUnavailable
from tests.support.sites.pki import PEM, Pki, answering, tunneling

VERSIONS = pytest.mark.parametrize(
    "version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=lambda one: one.name
)


@pytest.fixture
def pki(tmp_path):
    return Pki(tmp_path)


@pytest.fixture
def ca(pki):
    return pki.ca("ca")


@pytest.fixture
def own(tmp_path):
    return ClientCertificate(tmp_path)


def a_client(server, ca, own, host="127.0.0.1"):
    url = f"https://{host}:{server.port}"
    return GatewayClient(url, "north", keys.generate_key(), ca.file, own)


def ask(client):
    client.pacer.record_response()  # skip the pause after a failure
    assert client.request("GET", "offers") == {}


@VERSIONS
def test_a_certificate_is_demanded_presented_and_reread_without_a_restart(pki, ca, own, version):
    with answering(pki.server("gateway", ca), client_ca=ca, version=version) as server:
        client = a_client(server, ca, own)
        with pytest.raises(ClientCertificateRefused, match=f"requires a client .* {own.file}"):
            ask(client)
        pki.server("old", ca, (-9, -2)).save_with_key(own.file)
        with pytest.raises(ClientCertificateRefused, match=f"rejected .* {own.file}.* expired"):
            ask(client)
        pki.server("foreign", pki.ca("other")).save_with_key(own.file)
        with pytest.raises(ClientCertificateRefused, match="issuer"):
            ask(client)
        pki.server("renewed", pki.ca("issuing", ca)).save_with_key(own.file)
        ask(client)


@pytest.mark.parametrize("fault", ["no key", "other key", "encrypted", "dead link"])
def test_an_unusable_file_is_named(pki, ca, own, fault):
    issued, password = pki.server("north", ca), serialization.BestAvailableEncryption(b"secret")
    key = {
        "other key": ca.key_file.read_bytes(),
        "encrypted": issued.key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, password),
    }
    if fault == "dead link":
        own.file.symlink_to("gone.pem")
    else:
        own.file.write_bytes(issued.pem + key.get(fault, b""))
    with pytest.raises(UsageError, match=f"{own.file}: .* unencrypted key"):
        GatewayClient("https://127.0.0.1", "north", keys.generate_key(), ca.file, own)


@VERSIONS
def test_a_certificate_is_for_the_gateway_behind_a_proxy_and_not_for_the_proxy(
    pki, ca, own, monkeypatch, version
):
    leaf = pki.server("gateway", ca)
    with answering(leaf, client_ca=ca, version=version) as server:
        with tunneling(server.port, leaf) as proxy:
            monkeypatch.setenv("HTTPS_PROXY", f"https://127.0.0.1:{proxy.port}")
            client = a_client(server, ca, own, "fed.test")
            with pytest.raises(ClientCertificateRefused):
                ask(client)
            pki.server("north", ca).save_with_key(own.file)
            ask(client)
        with tunneling(server.port, leaf, client_ca=ca, version=version) as proxy:
            monkeypatch.setenv("HTTPS_PROXY", f"https://127.0.0.1:{proxy.port}")
            with pytest.raises(GatewayUnavailable, match=f"127.0.0.1:{proxy.port}"):
                ask(a_client(server, ca, own, "fed.test"))
            assert proxy.heads == []
