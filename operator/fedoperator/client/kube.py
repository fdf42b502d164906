"""A blocking Kubernetes client for the `fedtrain` command and notebooks."""

import copy
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

import kubernetes
import urllib3.exceptions

from fedoperator.api import training as training_api
from fedoperator.common import backoff
from fedoperator.common.errors import UsageError
from fedoperator.kube import rest
from fedoperator.kube.api_client import create_api_client

_client: Any = kubernetes
"""The kubernetes package, typed as Any because the package has only some type annotations."""


Document = dict[str, Any]


class ApiError(UsageError):
    """A failed request, with its HTTP `status`, or None if there was no response."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status

    @property
    def retryable(self) -> bool:
        return rest.is_retryable(self.status)


class ForbiddenError(ApiError):
    """The user lacks the permission for a request."""


class KubeClient:
    """A client for one namespace, by default that of the kubeconfig's context.

    Without `kubeconfig` it uses KUBECONFIG, ~/.kube/config or the pod's service account, and raises
    UsageError if there is none. A failed request raises ApiError.
    """

    retry_timeout = 300.0
    """Seconds for which `read` retries, once the API server has responded."""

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
        self.client = create_api_client(loaded)
        self._has_connected = False

    def with_namespace(self, namespace: str) -> Self:
        """A client for another namespace of the same API server."""
        other = copy.copy(self)
        other.namespace = namespace
        return other

    def fork(self) -> Self:
        """A client for another thread. A client that runs a command in a pod cannot be shared."""
        other = copy.copy(self)
        other.client = create_api_client(self.client.configuration)
        return other

    def replace(
        self, document: Document, plural: str = training_api.PLURAL, **query: str
    ) -> Document:
        """Replace a FederatedTraining, or another of fedtrain's resources, and return it."""
        path = self.resource_path(plural, document["metadata"]["name"])
        stored: Document = self._request("PUT", path, query, body=document)
        return stored

    def patch_training(self, name: str, change: Mapping[str, Any]) -> None:
        """Merge a change into the FederatedTraining `name`."""
        self.merge_patch(self.resource_path(name=name), change)

    def merge_patch(self, path: str, change: Mapping[str, Any], **query: str) -> None:
        """Merge a change into the object at the URL path `path`."""
        self._request("PATCH", path, query, body=change, kind="application/merge-patch+json")

    def resource_path(self, plural: str = training_api.PLURAL, name: str = "") -> str:
        """The URL path of fedtrain's resources in the namespace."""
        return rest.path(rest.FEDTRAIN_GROUP, self.namespace, plural, name)

    def core_path(self, plural: str, name: str = "") -> str:
        """The URL path of resources of the core group in the namespace."""
        return rest.path(rest.CORE_GROUP, self.namespace, plural, name)

    def claim_path(self, name: str = "") -> str:
        return self.core_path("persistentvolumeclaims", name)

    def read_claim(self, name: str) -> Document | None:
        return self.read(self.claim_path(name))

    def read(self, path: str, **query: str) -> Document | None:
        """Read an object, or return None if it does not exist. See `retry_timeout`."""
        until = time.monotonic() + self.retry_timeout
        failures = 0
        while True:
            try:
                found: Document | None = self._request("GET", path, query)
            except ApiError as error:
                # A busy API server shows that the address is right, unlike a proxy's 503.
                has_responded = self._has_connected or error.status == 429
                if error.retryable and has_responded and time.monotonic() < until:
                    failures += 1
                    time.sleep(backoff.delay(failures, 1.0, 30.0))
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
        query: dict[str, str] | None = rest.first_page()
        while query is not None:
            page: Document = self._request("GET", path, query, accept=rest.METADATA_ONLY)
            yield from (item["metadata"] for item in page.get("items") or [])
            query = rest.next_page(query, page)

    def post(self, path: str, document: Document, **query: str) -> Document:
        stored: Document = self._request("POST", path, query, body=document)
        return stored

    def delete(self, path: str) -> None:
        """Delete an object; an object that does not exist is no error."""
        try:
            self._request("DELETE", path, {"propagationPolicy": "Background"})
        except ApiError as error:
            if error.status != 404:
                raise

    def stream_lines(self, path: str, read_timeout: float | None, **query: str) -> Iterator[bytes]:
        """Yield the lines of a response as they arrive, until `read_timeout` seconds of silence."""
        response = self._request(
            "GET", path, query, accept="*/*", stream=True, read_timeout=read_timeout
        )
        partial = b""
        try:
            with translate_errors():
                for chunk in response.stream(65536):
                    *whole, partial = (partial + chunk).split(b"\n")
                    yield from whole
            if partial:
                yield partial
        finally:
            response.close()

    def _request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        *,
        body: Mapping[str, Any] | None = None,
        kind: str = rest.JSON,
        accept: str = rest.JSON,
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
    """Turn API and connection errors into ApiError."""
    try:
        yield
    except (_client.client.ApiException, urllib3.exceptions.HTTPError, OSError) as error:
        status = getattr(error, "status", None)
        if status is None:
            raise ApiError(f"the API server cannot be reached: {error}") from error
        body = rest.parse_object(getattr(error, "body", None) or b"") or {}
        detail = body.get("message") or getattr(error, "reason", "")
        kind = ForbiddenError if status == 403 else ApiError
        raise kind(f"the API server returned {status} {detail}", status) from error


def parse_object(text: bytes) -> Document:
    """Parse the object in a response of the API server. Raises ApiError."""
    if (document := rest.parse_object(text)) is None:
        raise ApiError("the API server's response is not a JSON object")
    return document


def _context_namespace(file: str | None, context: str | None) -> str:
    """Namespace of the kubeconfig's context; `default` if the context has none."""
    contexts, active = _client.config.list_kube_config_contexts(file)
    chosen = next((c for c in contexts if c["name"] == context), active)
    named: str = chosen.get("context", {}).get("namespace") or "default"
    return named
