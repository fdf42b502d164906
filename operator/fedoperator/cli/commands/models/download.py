"""Download a global model from a cluster, through a temporary pod that mounts the exchange volume.

No existing pod can send the model: the operator mounts no volume, and the pods that mount the
exchange volume do not serve files. The temporary pod satisfies the Pod Security Standard
*restricted*, and has no service account token. The temporary pod mounts only the folder of one
training, and ends by itself if this program cannot delete the pod.
"""

import shutil
import tarfile
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import kubernetes.stream
import websocket

from fedoperator.api.base import GlobalModel
from fedoperator.api.training import Training
from fedoperator.client.kube import KubeClient, translate_errors
from fedoperator.client.source import ClusterSource
from fedoperator.common.errors import UsageError
from fedoperator.resources import jobs, volumes
from fedoperator.resources.labels import ROLE_LABEL, TRAINING_LABEL
from fedtrain.contract import BASE_FOLDER, MOUNT, Role, is_base_file

CONTAINER = "download"
"""Name of the temporary pod's own container; webhooks may inject other containers into the pod."""

_stream: Any = kubernetes.stream
_client: Any = kubernetes.client
START_TIMEOUT = 180.0
_READ_TIMEOUT = 60.0
"""The download fails if the temporary pod sends no byte for this number of seconds."""
POD_LIFETIME = 3600
"""Seconds after which the temporary pod ends by itself. A model that takes more than LIFE_SECONDS
to copy cannot be downloaded."""

_CHUNK_BYTES = 2**20

_STDOUT, _STDERR, _STATUS = b"\x01", b"\x02", b"\x03"
_FATAL_REASONS = (
    "ImagePullBackOff",
    "InvalidImageName",
    "ErrImageNeverPull",
    "CreateContainerConfig",
)
"""If the temporary pod's container waits for one of these reasons, the download fails at once."""

_TAR_SCRIPT = """
import sys, tarfile
is_base = "--base" in sys.argv
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|", dereference=is_base) as archive:
    archive.add(sys.argv[1], arcname=".")
"""


def download(found: ClusterSource, model: GlobalModel, out: Path, image: str | None) -> None:
    """Copy the folder of a global model from the cluster into `out`. Raises Refused if the
    temporary pod does not start or sends no complete archive. Raises OSError if a file in `out`
    cannot be written, or if the connection to the pod is reset."""
    training = found.get_training()
    server = found.server
    with _temporary_pod(
        server, build_pod(training, image or _choose_image(server, training))
    ) as name:
        out.mkdir(parents=True, exist_ok=True)
        receive(server, name, f"{MOUNT}/{model.folder}", out)


def download_base(found: ClusterSource, out: Path, image: str | None) -> None:
    """Copy the base model that was fetched from the hub into `out`. Raises like `download`."""
    training, server = found.get_training(), found.server
    with _temporary_pod(
        server, build_pod(training, image or _choose_image(server, training))
    ) as name:
        receive(server, name, f"{MOUNT}/{BASE_FOLDER}", out, is_base=True)


def build_pod(training: Training, image: str) -> dict[str, Any]:
    """The manifest of the temporary pod. `image` can be any container image that has Python."""
    security, scheduling = training.spec.security, training.spec.scheduling
    context: dict[str, Any] = dict(jobs.POD_SECURITY_CONTEXT)
    for field in ("run_as_user", "run_as_group", "fs_group"):
        value = getattr(security, field)
        if value is not None:
            first, *rest = field.split("_")
            context[first + "".join(word.title() for word in rest)] = value
    if security.fs_group is not None:
        context["fsGroupChangePolicy"] = "OnRootMismatch"
    trainer = training.spec.trainer.to_dict()
    given = (scheduling.to_dict() if scheduling else {}) | trainer
    wanted = ("imagePullSecrets", "nodeSelector", "tolerations", "runtimeClassName")
    folder = model_root(training)
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": f"{training.name[:40]}-download-{uuid.uuid4().hex[:8]}",
            "namespace": training.namespace,
            # The temporary pod does not have the training's label, because the Services and
            # NetworkPolicies of the training must not select this pod.
            "labels": {"app.kubernetes.io/managed-by": "fedtrain-cli"},
        },
        "spec": {
            "restartPolicy": "Never",
            "activeDeadlineSeconds": POD_LIFETIME,
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "securityContext": context,
            **{field: given[field] for field in wanted if given.get(field)},
            "containers": [
                {
                    "name": CONTAINER,
                    "image": image,
                    "command": ["python", "-c", f"import time; time.sleep({POD_LIFETIME})"],
                    "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}},
                    "securityContext": {
                        **jobs.CONTAINER_SECURITY_CONTEXT,
                        "readOnlyRootFilesystem": True,
                    },
                    "volumeMounts": [
                        {
                            "name": "exchange",
                            "mountPath": MOUNT,
                            "subPath": folder,
                            "readOnly": True,
                        }
                    ],
                }
            ],
            "volumes": [
                {
                    "name": "exchange",
                    "persistentVolumeClaim": {"claimName": volumes.claim_name(training)},
                }
            ],
        },
    }


def model_root(training: Training) -> str:
    """Name of the training's folder on the exchange volume."""
    model = training.status.global_model
    assert model is not None, "a model was chosen"
    return model.path.split("/", 1)[0]


def _choose_image(server: KubeClient, training: Training) -> str:
    """The image of the temporary pod: that of an existing aggregation pod, because this image is
    small and already pulled, or else the trainer's image."""
    selector = f"{TRAINING_LABEL}={training.name},{ROLE_LABEL}=aggregate"
    found = server.list(server.core_path("pods"), labelSelector=selector)
    containers = [container for pod in found for container in pod["spec"]["containers"]]
    images = [one["image"] for one in containers if one["name"] == str(Role.AGGREGATE)]
    image = images[-1] if images else training.spec.trainer.image
    return str(image)


@contextmanager
def _temporary_pod(server: KubeClient, document: dict[str, Any]) -> Iterator[str]:
    """Create the temporary pod, yield its name once it runs, and delete the pod when the `with`
    block ends. Raises Refused."""
    name = document["metadata"]["name"]
    server.post(server.core_path("pods"), document)
    try:
        _wait_until_running(server, name)
        yield name
    finally:
        server.delete(server.core_path("pods", name))


def _wait_until_running(server: KubeClient, name: str) -> None:
    until, why = time.monotonic() + START_TIMEOUT, "it is not scheduled"
    while time.monotonic() < until:
        found = server.read(server.core_path("pods", name))
        if found is None:
            raise UsageError(f"the pod {name} was deleted by somebody else")
        status = found.get("status", {})
        if status.get("phase") == "Running":
            return
        why = _describe_waiting(status) or why
        if any(reason in why for reason in _FATAL_REASONS):
            raise UsageError(f"the pod {name} did not start: {why}")
        if status.get("phase") in ("Failed", "Succeeded"):
            raise UsageError(f"the pod {name} has ended: {status.get('message') or why}")
        time.sleep(0.3)
    raise UsageError(f"the pod {name} did not start within {START_TIMEOUT:.0f} s: {why}")


def _describe_waiting(status: dict[str, Any]) -> str:
    for container in status.get("containerStatuses", []):
        waiting = container.get("state", {}).get("waiting", {})
        if waiting.get("reason") not in (None, "ContainerCreating"):
            return f"{waiting['reason']}: {waiting.get('message', '')}"
    for condition in status.get("conditions", []):
        if condition["status"] == "False" and condition.get("message"):
            return str(condition["message"])
    return ""


def receive(
    server: KubeClient, name: str, folder: str, out: Path, *, is_base: bool = False
) -> None:
    """Copy the files of a folder from the temporary pod into `out`. A command that `exec` starts in
    the pod sends the files as a tar archive. is_base: whether the folder is a base model, which has
    subfolders, and in which equal files may be hard links to each other."""
    try:
        with translate_errors():
            response = _stream.stream(
                _client.CoreV1Api(server.client).connect_get_namespaced_pod_exec,
                name,
                server.namespace,
                container=CONTAINER,
                command=["python", "-c", _TAR_SCRIPT, folder, *(["--base"] if is_base else [])],
                stdout=True,
                stderr=True,
                stdin=False,
                tty=False,
                binary=True,
                _preload_content=False,
            )
    except websocket.WebSocketException as error:
        raise UsageError(f"the connection to the pod {name} failed: {error}") from error
    response.sock.settimeout(_READ_TIMEOUT)
    incoming: Any = ExecStream(response.sock)
    try:
        with tarfile.open(fileobj=incoming, mode="r|") as archive:
            # Extract only the archive's regular files, never outside `out`, and ignore their modes
            # in the archive.
            for member in archive:
                content = archive.extractfile(member) if member.isfile() else None
                path = member.name.removeprefix("./") if is_base else Path(member.name).name
                if content is not None and (is_base_file(path) or not is_base):
                    (out / path).parent.mkdir(parents=True, exist_ok=True)
                    with (out / path).open("xb") as file:
                        shutil.copyfileobj(content, file, _CHUNK_BYTES)
    except (
        tarfile.TarError,
        ValueError,
        OverflowError,
        websocket.WebSocketException,
    ) as error:  # tarfile raises ValueError or OverflowError for impossible names or times
        why = incoming.last_error or str(error)
        raise UsageError(f"{folder} was not copied: {why}") from error
    finally:
        response.close()


class ExecStream:
    """Reads the standard output of a command in a pod like a file, one WebSocket frame at a time.

    The kubernetes client's own reader keeps all received bytes in memory, and a model may be larger
    than the memory. Each WebSocket frame from the pod begins with the number of its channel, such
    as 1 for standard output (kubernetes, "remotecommand").
    """

    def __init__(self, socket: Any) -> None:
        self._socket = socket
        self._buffer = bytearray()
        self._stderr = b""
        self._closed = False

    @property
    def last_error(self) -> str:
        """The last line that the command in the pod wrote to standard error."""
        return self._stderr.decode(errors="replace").strip().rpartition("\n")[2]

    def read(self, size: int) -> bytes:
        while len(self._buffer) < size and not self._closed:
            kind, frame = self._socket.recv_data_frame(True)
            if kind == websocket.ABNF.OPCODE_CLOSE:
                self._closed = True
            elif kind in (websocket.ABNF.OPCODE_BINARY, websocket.ABNF.OPCODE_TEXT):
                self._handle_frame(bytes(frame.data))
        chunk = bytes(self._buffer[:size])
        del self._buffer[:size]
        return chunk

    def _handle_frame(self, data: bytes) -> None:
        channel, data = data[:1], data[1:]
        if channel == _STDOUT:
            self._buffer += data
        elif channel == _STDERR:
            self._stderr = (self._stderr + data)[-4096:]
        elif channel == _STATUS:
            self._closed = True
