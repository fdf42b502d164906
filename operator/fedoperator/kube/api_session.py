"""An asynchronous HTTP session with the API server: dicts in and out, typed errors.

`kubernetes.aio` provides the configuration, credentials, TLS and connections. We avoid its typed
models, which take 4 to 13 times the CPU time of dicts and drop unknown fields.
"""

import asyncio
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import aiohttp
from kubernetes.aio import client as kubernetes
from kubernetes.aio import config as kubernetes_config

from fedoperator.common import no_proxy
from fedoperator.kube import errors, rest
from fedoperator.resources.metadata import Object

Configuration = kubernetes.Configuration
RequestObserver = Callable[[str, str, str, float], None]
"""Called after every request with (verb, resource, code, seconds); code 0 means no response."""


TIMEOUT = 10.0
"""Timeout of a read request in seconds, including the time to connect."""

WRITE_TIMEOUT = 40.0
"""Timeout of a write in seconds. The API server waits up to 30 s (10 s by default) for an
unresponsive admission webhook, so with a shorter timeout a write might never complete."""

MAX_THROTTLED_TRIES, MAX_RETRY_AFTER = 4, 3
"""How often a request is tried after status 429, and the longest Retry-After honored, in seconds.
Another replica may take the lease meanwhile, but the name, version or uid in each write makes a
late write harmless."""


async def load_config(kubeconfig: Path | None = None) -> kubernetes.Configuration:
    """Load the configuration from `kubeconfig`, else from the pod's service account, else from
    KUBECONFIG or ~/.kube/config. Raises ConfigException if there is none."""
    config = kubernetes.Configuration()
    load: Any = kubernetes_config  # the package has annotations only in part
    if kubeconfig is not None:
        await load.load_kube_config(str(kubeconfig), client_configuration=config)
    else:
        try:
            load.load_incluster_config(client_configuration=config)
        except load.ConfigException:
            await load.load_kube_config(client_configuration=config)
    config.proxy, config.client_session_kwargs = find_proxy(config), {"trust_env": False}
    # Otherwise Python rejects a CA without key identifiers, as old EKS clusters have.
    config.disable_strict_ssl_verification = True
    # 0 allows any number of connections, so that slow writes never delay the lease's renewal.
    config.connection_pool_maxsize = 0
    return config


def find_proxy(config: kubernetes.Configuration) -> str | None:
    """The proxy to the API server from the configuration, else from the environment, if any.

    The operator looks the proxy up once. A session with `trust_env` would read the environment, and
    ~/.netrc in a thread, at every request; that took a sixth of the operator's CPU time.
    """
    if config.proxy:
        return str(config.proxy)
    if no_proxy.is_exempt(config.host):
        return None
    return urllib.request.getproxies().get(urllib.parse.urlsplit(config.host).scheme)


class ApiSession:
    """A session with the API server. Create and close it inside the event loop that uses it."""

    def __init__(self, config: kubernetes.Configuration) -> None:
        self._client: Any = kubernetes.ApiClient(config)
        self._client.user_agent = "fedtrain-operator"
        self.on_request: RequestObserver = lambda *_: None
        self.last_response_at = float("-inf")
        """When the API server last responded, by `time.monotonic`."""

    async def close(self) -> None:
        await self._client.close()

    async def request(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        query: Mapping[str, str] | None = None,
        accept: str = rest.JSON,
    ) -> Object:
        """Send a request and return the object in the response. Raises ClusterError."""
        for left in reversed(range(MAX_THROTTLED_TRIES)):
            code, text, wait = await self._send_and_observe(method, path, body, query, accept)
            if code != 429 or not wait.isdecimal() or int(wait) > MAX_RETRY_AFTER or not left:
                break
            await asyncio.sleep(int(wait))  # a throttled request is safe to repeat
        document = rest.parse_object(text)
        if code < 400 and document is not None:
            return document
        message = text[:500].decode(errors="replace")
        if code < 400:  # a response without JSON is truncated, or comes from a proxy
            raise errors.Unavailable(f"{method} {path}: {code} without a JSON document ({message})")
        status = {"message": message} if document is None else document
        raise rest.classify_error(code, status, f"{method} {path}")

    async def _send_and_observe(self, method: str, path: str, *args: Any) -> tuple[int, bytes, str]:
        """Send a request and report it to `on_request`. Raises Unavailable."""
        resource, started, code = _resource_label(path), time.monotonic(), 0
        try:
            code, text, wait = await self._send(method, path, *args)
            self.last_response_at = time.monotonic()
            return code, text, wait
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            message = str(error) or type(error).__name__
            raise errors.Unavailable(f"{method} {path}: no response ({message})") from error
        finally:
            self.on_request(method, resource, str(code), time.monotonic() - started)

    async def _send(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None,
        query: Mapping[str, str] | None,
        accept: str,
    ) -> tuple[int, bytes, str]:
        """Send a request and return the response's status code, body and Retry-After."""
        url = self._client.configuration.host + path
        if query:
            url = f"{url}?{urllib.parse.urlencode(query)}"
        headers = {**self._client.default_headers, "Accept": accept}
        if method == "PATCH":
            headers["Content-Type"] = "application/merge-patch+json"
        await self._client.update_params_for_auth(headers, [], ["BearerToken"], path, method, body)
        # A lost Event does no harm, so posting an Event has the short timeout of a read.
        is_write = method != "GET" and not path.endswith("/events")
        response = await self._client.rest_client.request(
            method,
            url,
            headers=headers,
            body=body,
            _request_timeout=aiohttp.ClientTimeout(
                total=WRITE_TIMEOUT if is_write else TIMEOUT, sock_connect=TIMEOUT
            ),
        )
        wait = response.headers.get("Retry-After", "")
        return int(response.status), await response.read(), wait


def _resource_label(path: str) -> str:
    """The resource and subresource in a path, without object names, for use as a metric label."""
    parts = path.strip("/").split("/")
    below = parts[2:] if parts[0] == "api" else parts[3:]
    if below[:1] == ["namespaces"] and len(below) > 2:
        below = below[2:]
    return "/".join([*below[:1], *below[2:3]]) or path
