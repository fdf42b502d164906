"""Puts an image on every node under a name without a registry, like `kind load docker-image`."""

from devcluster import cluster, images, lock, stack

_DEFAULT_REGISTRY = "docker.io"
"""What the kubelet and kind put before a name such as fedtrain/controller."""


def preload_image(image: str, name: str) -> None:
    """Store `image`, which `stack` has pushed, in each node's containerd as `name`.

    The cluster has no client that could import an archive. Instead, its own registry answers for
    the default one from now on, and a pod on each node pulls the image.
    """
    # All clusters share the registry's tags.
    with lock.alone("preloaded images", seconds=3600):
        images.run_buildah("tag", f"localhost/{images.repository(image)}", f"localhost/{name}")
        try:
            images.load(f"localhost/{name}")
        finally:
            images.remove(f"localhost/{name}")
        cluster.add_registry_name(_DEFAULT_REGISTRY)
        for node in cluster.list_nodes():
            _pull_image(name, node)


def _pull_image(name: str, node: str) -> None:
    container = {"name": "pull", "image": name, "imagePullPolicy": "Always", "command": ["true"]}
    spec = {"nodeName": node, "restartPolicy": "Never", "containers": [container]}
    stack.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pull"}, "spec": spec})
    try:
        succeeded = "--for=jsonpath={.status.phase}=Succeeded"
        stack.kubectl("wait", "pod/pull", succeeded, "--timeout=15m", seconds=930)
    finally:
        stack.kubectl("delete", "pod/pull")
