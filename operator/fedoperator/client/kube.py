"""A client for the requests that the `fedtrain` command and notebooks send to an API server."""

import copy
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

import kubernetes
import urllib3.exceptions

from fedoperator import api
from fedoperator.api import training as training_api
from fedoperator.common.errors import UsageError
from fedoperator.kube import json_depth

_client: Any = kubernetes
"""The kubernetes package, typed as Any because the package has only some type annotations."""

_PAGE_SIZE = 50
"""Number of objects whose metadata the client asks for in one request."""
_JSON = "application/json"
_METADATA = f"{_JSON};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"

Document = dict[str, Any]
GROUP_PATH = f"/apis/{api.GROUP}/{api.VERSION}"


class ApiError(UsageError):
    """A request to the API server that failed. status: the HTTP status of the answer, or None if
    the API server did not answer."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status

    @property
    def retryable(self) -> bool:
        """Whether the failed request may succeed if it is sent again later."""
        return self.status in (None, 0, 410, 429, 500, 502, 503, 504)


class KubeClient:
    """A client for one namespace of an API server. Every request raises Unserved, with a message
    for the user, if it fails.

    namespace: the client's namespace; by default that of the kubeconfig's context.
    kubeconfig: path of the kubeconfig file. By default, the client uses KUBECONFIG, ~/.kube/config
    or, in a pod, the pod's service account. Raises Refused if there is neither a kubeconfig nor a
    service account.
    """

    retry_timeout = 300.0
    """Seconds for which `read` repeats a failed request, if the API server has answered an earlier
    one."""

    def __init__(
        self,
        namespace: str | None = None,
        kubeconfig: str | Path | None = None,
        context: str | None = None,
        *,
        remedy: str = "set KUBECONFIG",
    ) -> None:
        file = str(kubeconfig) if kubeconfig is not None else os.environ.get("KUBECONFIG")
        loaded = _client.client.Configuration()
        try:
            if file is None and "KUBERNETES_SERVICE_HOST" in os.environ and context is None:
                _client.config.load_incluster_config(client_configuration=loaded)
                named = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace").read_text()
            else:
                _client.config.load_kube_config(file, context=context, client_configuration=loaded)
                named = _context_namespace(file, context)
        except (_client.config.ConfigException, OSError) as error:
            message = f"{error}".rstrip(".")
            raise UsageError(f"no cluster is configured ({message}); {remedy}") from error
        loaded.retries = False  # urllib3 must not repeat failed requests
        self.namespace: str = namespace or named
        self.client = _client.client.ApiClient(loaded)
        self._has_connected = False

    def with_namespace(self, namespace: str) -> Self:
        """A client for another namespace of the same API server."""
        other = copy.copy(self)
        other.namespace = namespace
        return other

    def replace(self, document: Document, plural: str = training_api.PLURAL) -> None:
        """Replace a FederatedTraining, or another resource of fedtrain, by `parse_object`."""
        self._request(
            "PUT", self.resource_path(plural, document["metadata"]["name"]), body=document
        )

    def patch_training(self, name: str, change: Mapping[str, Any]) -> None:
        """Merge a change into the FederatedTraining `name`."""
        self.merge_patch(self.resource_path(name=name), change)

    def merge_patch(self, path: str, change: Mapping[str, Any]) -> None:
        """Merge a change into the object at the URL path `path`."""
        self._request("PATCH", path, body=change, kind="application/merge-patch+json")

    def resource_path(self, plural: str = training_api.PLURAL, name: str = "") -> str:
        """The URL path of fedtrain's resources in the namespace."""
        return f"{GROUP_PATH}/namespaces/{self.namespace}/{plural}/{name}".rstrip("/")

    def core_path(self, plural: str, name: str = "") -> str:
        """The URL path of resources of the core group in the namespace."""
        return f"/api/v1/namespaces/{self.namespace}/{plural}/{name}".rstrip("/")

    def read(self, path: str, **query: str) -> Document | None:
        """Read the object at the URL path `path`, or return None if the object does not exist. If
        the API server has answered an earlier request, repeat a failed request for up to `retry_timeout`
        seconds."""
        until, pause = time.monotonic() + (self.retry_timeout if self._has_connected else 0.0), 1.0
        while True:
            try:
                found: Document | None = self._request("GET", path, query)
            except ApiError as error:
                if error.retryable and time.monotonic() < until:
                    time.sleep(pause)
                    pause = min(2 * pause, 30.0)
                    continue
                if error.status != 404:
                    raise
                found = None
            self._has_connected = True
            return found

    def list(self, path: str, **query: str) -> list[Document]:
        """All objects at the URL path of a kind; empty if the API server does not know the kind."""
        found = self.read(path, **query)
        return [] if found is None else list(found["items"])

    def list_metadata(self, path: str) -> Iterator[Document]:
        """The metadata of all objects of a kind, without their specs."""
        query = {"limit": str(_PAGE_SIZE)}
        while True:
            response: Document = self._request("GET", path, query, accept=_METADATA)
            yield from (item["metadata"] for item in response.get("items") or [])
            rest = (response.get("metadata") or {}).get("continue")
            if not rest:
                return
            query = {**query, "continue": rest}

    def post(self, path: str, document: Document) -> None:
        self._request("POST", path, body=document)

    def delete(self, path: str) -> None:
        """Delete an object; an object that does not exist is no error."""
        try:
            self._request("DELETE", path, {"propagationPolicy": "Background"})
        except ApiError as error:
            if error.status != 404:
                raise

    def stream_lines(self, path: str, read_timeout: float | None, **query: str) -> Iterator[bytes]:
        """The lines of an API server's answer as they arrive. silence: seconds without a byte after
        which the connection counts as lost."""
        response = self._request(
            "GET", path, query, accept="*/*", stream=True, read_timeout=read_timeout
        )
        rest = b""
        try:
            with translate_errors():
                for chunk in response.stream(65536):
                    *whole, rest = (rest + chunk).split(b"\n")
                    yield from whole
            if rest:
                yield rest
        finally:
            response.close()

    def _request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        *,
        body: Mapping[str, Any] | None = None,
        kind: str = _JSON,
        accept: str = _JSON,
        stream: bool = False,
        read_timeout: float | None = 30.0,
    ) -> Any:
        method, url, headers, sent, _ = self.client.param_serialize(
            method,
            path,
            query_params=list((query or {}).items()),
            header_params={"Accept": accept} | ({} if body is None else {"Content-Type": kind}),
            body=body,
            auth_settings=["BearerToken"],
        )
        with translate_errors():
            response = self.client.call_api(
                method, url, header_params=headers, body=sent, _request_timeout=(10, read_timeout)
            )
            if stream and response.status < 400:
                return response.response
            text = response.read()
            if response.status >= 400:
                raise _client.client.ApiException(response.status, response.reason, body=text)
        return parse_object(text)


@contextmanager
def translate_errors() -> Iterator[None]:
    """Turn errors of the API server and of the connection into Unserved, with a message for the
    user."""
    try:
        yield
    except (_client.client.ApiException, urllib3.exceptions.HTTPError, OSError) as error:
        status = getattr(error, "status", None)
        if status is None:
            raise ApiError(f"the API server cannot be reached: {error}") from error
        detail = _status_message(getattr(error, "body", None)) or getattr(error, "reason", "")
        raise ApiError(f"the API server refuses: {status} {detail}", status) from error


def parse_object(text: bytes) -> Document:
    """Parse the object in an API server's answer, and leave out values that are nested too
    deeply."""
    try:
        found = json_depth.loads(text)
    except ValueError as error:
        raise ApiError("the answer of the API server is not JSON") from error
    if not isinstance(found, dict):
        raise ApiError("the answer of the API server is not an object")
    return found


def _status_message(body: object) -> str:
    """The message of the Status object in an API server's answer."""
    text = body.decode(errors="replace") if isinstance(body, bytes) else str(body)
    try:
        return str(json_depth.loads(text)["message"])
    except (ValueError, KeyError, TypeError):
        return ""


def _context_namespace(file: str | None, context: str | None) -> str:
    """Namespace of the kubeconfig's context; `default` if the context has none."""
    contexts, active = _client.config.list_kube_config_contexts(file)
    chosen = next((c for c in contexts if c["name"] == context), active)
    named: str = chosen.get("context", {}).get("namespace") or "default"
    return named
