"""Creates the command line's blocking client, with kubectl's rules for proxies and certificates."""

import ssl
import urllib.request
from typing import Any

import kubernetes
from urllib3.util import create_urllib3_context

from fedoperator.common import no_proxy
from fedoperator.common.errors import UsageError


def create_api_client(config: Any) -> Any:
    """The `ApiClient` for a loaded `Configuration`. Raises UsageError."""
    if config.proxy in urllib.request.getproxies().values() and no_proxy.is_exempt(config.host):
        # With no proxy at all, the WebSocket of `exec` would look in the environment again.
        config.no_proxy = "*"
    client = kubernetes.client.ApiClient(config)
    if config.verify_ssl and config.ssl_ca_cert:
        pool = client.rest_client.pool_manager.connection_pool_kw
        # urllib3 must not load the files again while another thread uses the context.
        files = pool.pop("ca_certs"), pool.pop("cert_file"), pool.pop("key_file")
        pool["ssl_context"] = _create_context(*files)
    return client


def _create_context(ca: str, certificate: str | None, key: str | None) -> ssl.SSLContext:
    """Verify the chain and the host name, but do not demand key identifiers, as Python does.
    The CAs of old EKS clusters lack them (kubernetes-client/python#2394)."""
    context = create_urllib3_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    field = "certificate-authority"
    try:
        context.load_verify_locations(ca)
        if certificate:
            field = "client-certificate or client-key"
            # The empty password keeps OpenSSL from prompting for that of an encrypted key.
            context.load_cert_chain(certificate, key, password="")
    except OSError as error:
        message = f"the kubeconfig's {field} cannot be loaded ({error}); get a new kubeconfig"
        raise UsageError(message) from error
    return context
