"""Builds fedtrain's images, pushes them, and installs the chart on the cluster in use."""

import dataclasses
import datetime
import functools
import json
import pathlib
import typing
from collections.abc import Sequence

from devcluster import api, binaries, cluster, components, images, lock, report, settings, shell

ROOT = pathlib.Path(__file__).parent.parent.absolute()
CHART = ROOT / "charts" / "fedtrain"
EXAMPLE = ROOT / "examples" / "01-digits"
_E2E = ROOT / "tests" / "e2e"
_WITH_TORCH = ("trainer", "recipes", "digits", "on-trainer")
_FEDTRAIN = "/apis/fedtrain.dev/v1alpha1"


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Images:
    """The names by which pods pull fedtrain's images.

    An image's tag ends in its id, which changes with the image's content.
    """

    controller: str
    trainer: str
    digits: str


def load_images() -> Images:
    """Build fedtrain's images, and push changed layers."""
    trainer = _build_stage("trainer")
    return Images(
        controller=load_controller(),
        trainer=images.load(trainer),
        digits=images.load(_build("digits", EXAMPLE, f"TRAINER={trainer}")),
    )


def load_controller(*, by_digest: bool = False) -> str:
    """Build and push only the controller's image, in seconds. Return the image's name for pods."""
    return images.load(_build_stage("controller"), by_digest=by_digest)


def load_trainer(*, by_digest: bool = False) -> str:
    """Build and push the image with torch, which has gigabytes. Return its name for pods."""
    return images.load(_build_stage("trainer"), by_digest=by_digest)


def load_recipes(*, by_digest: bool = False) -> str:
    """Build and push the image for spec.recipe, which has gigabytes. Return its name for pods."""
    return images.load(_build_stage("recipes"), by_digest=by_digest)


def load_numpy() -> str:
    """Build and push the controller's image with scikit-learn, for participants that need no
    torch.
    """
    return images.load(_build_numpy())


def load_script(example: str) -> str:
    """Build and push an image with the script of an example in numpy.

    Return the image's name with the digest, which sites require.
    """
    context, file = EXAMPLE.parent / example, _E2E / "script.Dockerfile"
    image = _build(example, context, f"NUMPY={_build_numpy()}", file=file)
    return images.load(image, by_digest=True)


def load_on_controller(context: pathlib.Path) -> str:
    """Build and push a folder's Dockerfile, with the controller's image as CONTROLLER."""
    image = _build("on-controller", context, f"CONTROLLER={_build_stage('controller')}")
    return images.load(image, by_digest=True)


def load_on_trainer(context: pathlib.Path) -> str:
    """Build and push a folder's Dockerfile, with the trainer image as TRAINER."""
    return images.load(_build("on-trainer", context, f"TRAINER={_build_stage('trainer')}"))


def load_tracker() -> str:
    """Build and push the controller's image with MLflow's and TensorBoard's clients, for
    tracking.
    """
    return images.load(_build_stage("tracker"))


def build_on_trainer(context: pathlib.Path) -> None:
    """Build a folder's Dockerfile with the trainer image as TRAINER, and keep only the latter.
    Raises DevclusterError if a step fails."""
    tag, arguments = "localhost/fedtrain/on-trainer:dev", (f"TRAINER={_build_stage('trainer')}",)
    with lock.alone("images with torch", seconds=3600):
        images.build(images.Build(tag=tag, context=context, arguments=arguments))
        images.remove(tag)


@functools.cache
def _build_stage(target: str) -> str:
    """Build a stage of fedtrain's Dockerfile, once in each process."""
    return _build(target, ROOT, target=target)


@functools.cache
def _build_numpy() -> str:
    stages = (f"{stage.upper()}={_build_stage(stage)}" for stage in ("packages", "controller"))
    return _build("numpy", ROOT, *stages, file=_E2E / "Dockerfile")


def _build(
    name: str,
    context: pathlib.Path,
    *arguments: str,
    file: pathlib.Path | None = None,
    target: str | None = None,
) -> str:
    """Build an image, and return a name in buildah that builds of other checkouts leave alone."""
    tag = f"localhost/fedtrain/{name}:dev"
    build = images.Build(tag=tag, context=context, file=file, target=target, arguments=arguments)
    # Builds that share layers take turns, but the quick ones do not wait for torch.
    with lock.alone("images with torch" if name in _WITH_TORCH else "images", seconds=3600):
        images.build(build)
        return images.pin(tag, datetime.datetime.now(datetime.UTC).date())


def image_bytes() -> int:
    """The size of the controller's unpacked image, in bytes."""
    image = _build_stage("controller")
    name = images.run_buildah("from", "--pull-never", image).strip()
    try:
        root = images.run_buildah("mount", name).strip()
        return int(shell.run("du", "-sb", root, seconds=120).split()[0])
    finally:
        images.run_buildah("rm", name)


def labels() -> dict[str, str]:
    """The labels of the controller's image."""
    said = images.run_buildah("inspect", "--type", "image", _build_stage("controller"))
    return typing.cast(dict[str, str], json.loads(said)["OCIv1"]["config"]["Labels"])


def kubectl(*arguments: str, stdin: str | None = None, seconds: float = 60) -> str:
    """Run kubectl as the administrator, and return kubectl's output."""
    program = binaries.built("kubectl")
    return shell.run(
        program, f"--kubeconfig={cluster.kubeconfig()}", *arguments, stdin=stdin, seconds=seconds
    )


def get(*arguments: str) -> dict[str, typing.Any]:
    """The object, or the list of objects, that `kubectl get` prints for these arguments."""
    return typing.cast(dict[str, typing.Any], json.loads(kubectl("get", *arguments, "-o", "json")))


def read(path: str) -> dict[str, typing.Any]:
    """The API server's answer to a GET request, for example for "/api/v1/nodes".

    Use `read` in loops: `get` starts kubectl, which takes a third of a second of processor time.
    For a cluster that devcluster did not create, `read` also starts kubectl. Raises
    DevclusterError.
    """
    current = settings.settings()
    if current.foreign_kubeconfig is not None:
        return typing.cast(dict[str, typing.Any], json.loads(kubectl("get", "--raw", path)))
    try:
        return components.server(current).request("GET", path)
    except (api.ApiError, *api.UNREACHABLE) as error:
        raise report.DevclusterError(f"GET {path}: {error}") from error


def training(name: str, *, namespace: str) -> dict[str, typing.Any]:
    """A FederatedTraining, see `read`."""
    return read(f"{_FEDTRAIN}/namespaces/{namespace}/federatedtrainings/{name}")


def record(name: str, number: int, *, namespace: str) -> dict[str, typing.Any]:
    """The FederatedRound of a training's round `number`, see `read`."""
    return read(f"{_FEDTRAIN}/namespaces/{namespace}/federatedrounds/{name}-{number:05d}")


def apply(document: dict[str, typing.Any]) -> str:
    """Apply one Kubernetes object with `kubectl apply`. If this fails, the error contains the API
    server's reply.
    """
    return kubectl("apply", "-f", "-", stdin=json.dumps(document))


def make_namespace(name: str) -> None:
    """Create a namespace that only allows *restricted* pods (Pod Security)."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    meta = {"name": name, "labels": labels}
    apply({"apiVersion": "v1", "kind": "Namespace", "metadata": meta})


def install(
    controller: str, *, namespace: str, release: str = "fedtrain", values: Sequence[str] = ()
) -> None:
    """Install the chart with `helm upgrade --install`, and wait until the operator is ready.
    Each of `values` is an argument of `--set`."""
    make_namespace(namespace)
    repository, _, tag = controller.rpartition(":")
    shell.run(
        binaries.built("helm"),
        *("upgrade", "--install", release, CHART, f"--kubeconfig={cluster.kubeconfig()}"),
        *("--namespace", namespace, "--wait", "--timeout", "120s"),
        # All releases in the cluster share fedtrain's CRDs. Another Helm release, or a test, may
        # have created the CRDs.
        *("--take-ownership", "--force-conflicts"),
        *("--set", f"image.repository={repository}", "--set", f"image.tag={tag}"),
        *(f"--set={value}" for value in values),
        seconds=180,
    )


def uninstall(*, namespace: str, release: str = "fedtrain") -> None:
    """Remove the Helm release and its namespace, with all volumes."""
    shell.run(
        binaries.built("helm"),
        *("uninstall", release, f"--kubeconfig={cluster.kubeconfig()}"),
        *("--namespace", namespace, "--ignore-not-found", "--wait", "--timeout", "120s"),
        seconds=180,
    )
    kubectl("delete", "namespace", namespace, "--ignore-not-found", "--timeout=120s", seconds=150)
