"""Sends single requests to the API server; bodies are dicts, and failures are typed exceptions.

`kubernetes.aio` provides configuration, credentials and their renewal, TLS and connections. The
operator does not use the typed models of the kubernetes package, which take 4 to 13 times the CPU
time of dicts and drop unknown fields.
"""

import asyncio
import re
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import aiohttp
from kubernetes.aio import client as kubernetes
from kubernetes.aio import config as kubernetes_config

from fedoperator.kube import errors, json_depth

Configuration = kubernetes.Configuration
Object = dict[str, Any]
RequestObserver = Callable[[str, str, str, float], None]
"""A function that is called after every request with (verb, resource, code, seconds); code 0 means
no answer."""

JSON = "application/json"

TIMEOUT = 10.0
"""Timeout of a read request in seconds, including the time to connect."""

WRITE_TIMEOUT = 40.0
"""Timeout of a write request in seconds. The API server waits up to 30 s (10 s by default) for an
admission webhook that does not answer. With a timeout below 30 s, a client might never complete a
write."""

MAX_THROTTLED_TRIES, MAX_RETRY_AFTER = 4, 3
"""Maximum number of tries of a request that the API server answers with 429, and the longest
Retry-After in seconds that the operator waits. Another operator may acquire the lease while a write
waits; the name, version or uid in each write makes a late write harmless."""

_REJECTION_MESSAGE = re.compile(
    'admission webhook "[^"]+" denied|Internal error occurred: |etcdserver: request is too large'
)
"""Error messages with which the API server refuses the request itself, whatever the HTTP status
code is. An admission webhook may answer with any status code. The API server answers 500 if a
webhook is down, an address range is full or an object is too large."""


async def load_config(kubeconfig: Path | None = None) -> kubernetes.Configuration:
    """The Kubernetes client's configuration: from `kubeconfig`, else from a pod's service account,
    else from KUBECONFIG or ~/.kube/config.

    Raises kubernetes.aio.config.ConfigException if no configuration is found.
    """
    config, load = kubernetes.Configuration(), _untyped(kubernetes_config)
    if kubeconfig is not None:
        await load.load_kube_config(str(kubeconfig), client_configuration=config)
    else:
        try:
            load.load_incluster_config(client_configuration=config)
        except kubernetes_config.ConfigException:
            await load.load_kube_config(client_configuration=config)
    config.proxy, config.client_session_kwargs = find_proxy(config), {"trust_env": False}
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
    url = urllib.parse.urlsplit(config.host)
    if urllib.request.proxy_bypass(url.hostname or ""):
        return None
    return urllib.request.getproxies().get(url.scheme)


def _untyped(thing: Any) -> Any:
    """Return `thing` typed as Any, because the kubernetes package has annotations only in part."""
    return thing


class ApiSession:
    """A session with the API server. Make and close the session inside the event loop that uses
    it."""

    def __init__(
        self, config: kubernetes.Configuration, on_request: RequestObserver | None = None
    ) -> None:
        self._client = _untyped(kubernetes.ApiClient(config))
        self._client.user_agent = "fedtrain-operator"
        self.on_request: RequestObserver = on_request or (
            lambda verb, resource, code, seconds: None
        )
        self.last_response_at = float("-inf")
        """Time of the API server's last answer, on the clock of time.monotonic."""

    async def close(self) -> None:
        await self._client.close()

    async def request(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        query: Mapping[str, str] | None = None,
        accept: str = JSON,
    ) -> Object:
        """Send a request and return the document in the answer. Raises a ClusterError unless the
        request succeeded."""
        for left in reversed(range(MAX_THROTTLED_TRIES)):
            code, text, wait = await self._send_and_observe(method, path, body, query, accept)
            if code != 429 or not wait.isdecimal() or int(wait) > MAX_RETRY_AFTER or not left:
                break
            await asyncio.sleep(int(wait))  # a request with the answer 429 can be repeated safely
        try:
            document = json_depth.loads(text)
        except ValueError:
            document = None
        if code < 400 and isinstance(document, dict):
            return document
        message = text[:500].decode(errors="replace")
        if code < 400:  # an answer without JSON is incomplete, or comes from a proxy
            raise errors.Unavailable(f"{method} {path}: {code} without a JSON document ({message})")
        status = document if isinstance(document, dict) else {"message": message}
        raise _classify_error(code, status, f"{method} {path}")

    async def _send_and_observe(self, method: str, path: str, *rest: Any) -> tuple[int, bytes, str]:
        """Send a request, and report its duration and status code to the callback `on_request`. Raises
        Unavailable."""
        resource, started, code = _resource_label(path), time.monotonic(), 0
        try:
            code, text, wait = await self._send(method, path, *rest)
            self.last_response_at = time.monotonic()
            return code, text, wait
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            message = str(error) or type(error).__name__
            raise errors.Unavailable(f"{method} {path}: no answer ({message})") from error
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
        """Send a request and return the answer's status code, body and Retry-After."""
        url = self._client.configuration.host + path
        if query:
            url = f"{url}?{urllib.parse.urlencode(query)}"
        headers = {**self._client.default_headers, "Accept": accept}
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
    """The plural name of the resource in a request's path, with the subresource. The result is a
    metric label, which must have few values, so it leaves out names of objects."""
    parts = path.strip("/").split("/")
    below = parts[2:] if parts[0] == "api" else parts[3:]
    if below[:1] == ["namespaces"] and len(below) > 2:
        below = below[2:]
    return "/".join([*below[:1], *below[2:3]]) or path


def _classify_error(code: int, status: Mapping[str, Any], request: str) -> errors.ClusterError:
    """Turn an error of the API server into a ClusterError, whose class tells the caller how to
    react."""
    message = str(status.get("message") or "") or f"{request} was answered with {code}"
    if _REJECTION_MESSAGE.match(message):
        return errors.Refused(message)
    if code in (404, 410):
        return errors.Gone(message)
    if code == 409:
        exists = status.get("reason") == "AlreadyExists"
        return errors.AlreadyExists(message) if exists else errors.Conflict(message)
    # An API server that has just started knows no service accounts yet, and answers with 401.
    if code in (401, 429) or code >= 500:
        return errors.Unavailable(f"{request}: {code} {message}")
    return errors.Refused(message)
