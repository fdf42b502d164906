"""Defines the components of the cluster: their commands, input files and health checks."""

import collections.abc
import dataclasses
import hashlib
import os
import pathlib
import socket

from devcluster import api, binaries, gluster, layout, report, settings, version

_MUTATING_POLICIES = (
    "--feature-gates=MutatingAdmissionPolicy=true",
    "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
)
"""A test injects sidecars with such a policy, which is off by default while its API is in beta."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Component:
    """A part of the cluster, such as the kubelet: a process in a node's network namespace."""

    name: str
    command: tuple[str, ...]
    ready: report.Ready
    inputs: tuple[pathlib.Path, ...] = ()
    """Files that the component reads when it starts.

    If a file changes, `up` restarts the component.
    """
    node: settings.Node | None = None
    """None for the control plane, which runs in the first node's namespace."""

    @property
    def fingerprint(self) -> str:
        """A hash of the component's command, program version and input files."""
        digest = hashlib.sha256("\0".join(self.command).encode())
        for path in self.inputs:
            digest.update(path.read_bytes() if path.exists() else b"")
        return digest.hexdigest()


def server(current: settings.Settings, user: str = "admin") -> api.Server:
    """A client of the API server with a user's certificate."""
    files = (current.pki / name for name in ("ca.crt", f"{user}.crt", f"{user}.key"))
    return api.Server(current.place.node_address, settings.API_PORT, *files)


def all_components(current: settings.Settings) -> tuple[tuple[Component, ...], ...]:
    """All components of the cluster, grouped by the stage in which `up` starts them. The components
    of a stage start together when the previous stage is ready.
    """
    config, chosen = current.config, layout.read(current.state)
    nodes, is_shared = current.nodes[: chosen.nodes], "shared" in chosen.storage
    file_server = [_gluster_server(current)] if is_shared else []
    return (
        (_etcd(current), _registry(config), *map(_containerd, nodes), *file_server),
        (_api_server(current), *(_gluster_client(current, node) for node in nodes if is_shared)),
        (
            _controller_manager(current),
            _scheduler(config),
            _provisioner(current),
            _coredns(config),
            *map(_kube_proxy, nodes),
            *(_kubelet(current, node) for node in nodes),
        ),
        tuple(_kube_router(current, node) for node in nodes if chosen.network_policies),
    )


def _program(name: str, *arguments: str) -> tuple[str, ...]:
    return (str(binaries.path(name)), *arguments)


def _probe(port: int, path: str, *, tls: bool = False) -> collections.abc.Callable[[], bool]:
    return lambda: api.healthy(settings.settings().place.node_address, port, path, tls=tls)


def _etcd(current: settings.Settings) -> Component:
    command = _program(
        "etcd",
        f"--data-dir={current.state}/etcd",
        f"--listen-metrics-urls=http://{current.place.node_address}:2381",
        # etcd's data survives a restart of etcd, but not a crash of the machine, after which nobody
        # needs the data.
        "--unsafe-no-fsync",
        "--log-level=warn",
    )
    return Component(name="etcd", command=command, ready=_probe(2381, "/health"))


def _registry(config: pathlib.Path) -> Component:
    file = config / "registry.json"
    command = ("/usr/bin/docker-registry", "serve", str(file))
    return Component(name="registry", command=command, inputs=(file,), ready=_probe(5000, "/v2/"))


def _containerd(node: settings.Node) -> Component:
    file = node.config / "containerd.toml"

    def listening() -> bool:
        with socket.socket(socket.AF_UNIX) as client:
            return client.connect_ex(str(node.containerd_socket)) == 0

    command = _program("containerd", f"--config={file}", "--log-level=warn")
    return Component(
        name=f"containerd{node.suffix}", node=node, command=command, inputs=(file,), ready=listening
    )


def api_server_flags(pki: pathlib.Path) -> tuple[str, ...]:
    """Flags for both API servers: the cluster's, and the one for tests (apiserver.py)."""
    return (
        f"--client-ca-file={pki}/ca.crt",
        f"--tls-cert-file={pki}/server.crt",
        f"--tls-private-key-file={pki}/server.key",
        f"--service-account-issuer=https://kubernetes.default.svc.{settings.CLUSTER_DOMAIN}",
        f"--service-account-key-file={pki}/accounts.crt",
        f"--service-account-signing-key-file={pki}/accounts.key",
        f"--service-cluster-ip-range={settings.settings().place.service_cidr}",
        "--profiling=false",
    )


def _api_server(current: settings.Settings) -> Component:
    pki, is_beta = current.pki, version.read_minor(current.state) in ((1, 34), (1, 35))
    command = _program(
        "kube-apiserver",
        *api_server_flags(pki),
        "--etcd-servers=http://127.0.0.1:2379",
        f"--secure-port={settings.API_PORT}",
        # Aggregated API servers need the flags for request headers and the proxy client; without
        # the flags, other components log warnings.
        f"--requestheader-client-ca-file={pki}/ca.crt",
        "--requestheader-allowed-names=front-proxy",
        "--requestheader-username-headers=X-Remote-User",
        "--requestheader-group-headers=X-Remote-Group",
        "--requestheader-extra-headers-prefix=X-Remote-Extra-",
        f"--proxy-client-cert-file={pki}/front-proxy.crt",
        f"--proxy-client-key-file={pki}/front-proxy.key",
        f"--advertise-address={current.place.node_address}",
        "--authorization-mode=Node,RBAC",
        # These are off by default, unlike Pod Security admission, but OpenShift enables both.
        "--enable-admission-plugins=NodeRestriction,OwnerReferencesPermissionEnforcement",
        "--allow-privileged=true",
        f"--kubelet-certificate-authority={pki}/ca.crt",
        f"--kubelet-client-certificate={pki}/admin.crt",
        f"--kubelet-client-key={pki}/admin.key",
        # `kubectl logs` needs the node's address, because no name server knows the node's name.
        "--kubelet-preferred-address-types=InternalIP",
        *(_MUTATING_POLICIES if is_beta else ()),
    )
    files = (pki / "ca.crt", pki / "server.crt")
    ready = _probe(settings.API_PORT, "/readyz", tls=True)
    return Component(name="kube-apiserver", command=command, inputs=files, ready=ready)


def _controller_manager(current: settings.Settings) -> Component:
    pki, kubeconfig = current.pki, current.config / "kube-controller-manager.kubeconfig"
    command = _program(
        "kube-controller-manager",
        f"--kubeconfig={kubeconfig}",
        f"--authentication-kubeconfig={kubeconfig}",
        f"--authorization-kubeconfig={kubeconfig}",
        f"--tls-cert-file={pki}/server.crt",
        f"--tls-private-key-file={pki}/server.key",
        f"--root-ca-file={pki}/ca.crt",
        f"--service-account-private-key-file={pki}/accounts.key",
        f"--cluster-signing-cert-file={pki}/ca.crt",
        f"--cluster-signing-key-file={pki}/ca.key",
        "--use-service-account-credentials=true",
        "--leader-elect=false",
        "--kube-api-qps=100",
        "--kube-api-burst=200",
    )
    return Component(
        name="kube-controller-manager", command=command, ready=_probe(10257, "/healthz", tls=True)
    )


def _scheduler(config: pathlib.Path) -> Component:
    kubeconfig = config / "kube-scheduler.kubeconfig"
    command = _program(
        "kube-scheduler",
        f"--kubeconfig={kubeconfig}",
        f"--authentication-kubeconfig={kubeconfig}",
        f"--authorization-kubeconfig={kubeconfig}",
        f"--tls-cert-file={config.parent}/pki/server.crt",
        f"--tls-private-key-file={config.parent}/pki/server.key",
        "--leader-elect=false",
    )
    ready = _probe(10259, "/healthz", tls=True)
    return Component(name="kube-scheduler", command=command, ready=ready)


def _provisioner(current: settings.Settings) -> Component:
    return Component(
        name="provisioner",
        # PYTHONPATH is absolute, so the provisioner does not depend on the current folder.
        command=(
            *("/usr/bin/env", f"PYTHONPATH={settings.HERE.parent}", "python3", "-u"),
            *("-m", "devcluster.provisioner"),
        ),
        inputs=tuple(settings.HERE / name for name in ("provisioner.py", "api.py")),
        ready=(current.volumes / ".ready").exists,
    )


def _coredns(config: pathlib.Path) -> Component:
    file = config / "Corefile"
    command = _program("coredns", "-conf", str(file), "-quiet")
    return Component(name="coredns", command=command, inputs=(file,), ready=_probe(8181, "/ready"))


def _kube_proxy(node: settings.Node) -> Component:
    file = node.config / "kube-proxy.json"
    return Component(
        name=f"kube-proxy{node.suffix}",
        node=node,
        command=_program("kube-proxy", f"--config={file}"),
        inputs=(file,),
        ready=lambda: api.healthy(node.address, 10256, "/healthz"),
    )


def _kubelet(current: settings.Settings, node: settings.Node) -> Component:
    file = node.config / "kubelet.json"
    command = _program(
        "kubelet",
        f"--config={file}",
        f"--kubeconfig={node.config}/kubelet.kubeconfig",
        f"--root-dir={node.state}/kubelet",
        f"--cert-dir={node.state}/kubelet/pki",
        f"--hostname-override={node.name}",
        f"--node-ip={node.address}",
    )

    def ready() -> bool:
        try:
            found = server(current).request("GET", f"/api/v1/nodes/{node.name}")
        except (api.ApiError, *api.UNREACHABLE):
            return False
        conditions = found.get("status", {}).get("conditions", [])
        reported = any(c["type"] == "Ready" and c["status"] == "True" for c in conditions)
        # The condition outlives a stopped kubelet by almost a minute.
        return reported and api.healthy(node.address, 10248, "/healthz")

    name = f"kubelet{node.suffix}"
    return Component(name=name, node=node, command=command, inputs=(file,), ready=ready)


def _kube_router(current: settings.Settings, node: settings.Node) -> Component:
    """Only kube-router's firewall, which also enforces the NetworkPolicies of k3s."""
    command = _program(
        "kube-router",
        *("--run-firewall", "--run-router=false", "--run-service-proxy=false"),
        f"--kubeconfig={current.config}/kube-router.kubeconfig",
        f"--hostname-override={node.name}",
        f"--service-cluster-ip-range={current.place.service_cidr}",
    )
    return Component(
        name=f"kube-router{node.suffix}",
        node=node,
        command=command,
        ready=lambda: api.healthy(node.address, 20244, "/healthz"),
    )


def _gluster_server(current: settings.Settings) -> Component:
    def listening() -> bool:
        with socket.socket() as client:
            client.settimeout(2)
            return client.connect_ex((current.place.node_address, gluster.PORT)) == 0

    command = ("glusterfsd", *gluster.FLAGS, f"--volfile={current.config / gluster.SERVER_FILE}")
    return Component(name="glusterfsd", command=command, ready=listening)


def _gluster_client(current: settings.Settings, node: settings.Node) -> Component:
    file = current.config / gluster.CLIENT_FILE
    return Component(
        name=f"glusterfs{node.suffix}",
        node=node,
        command=("glusterfs", *gluster.FLAGS, f"--volfile={file}", str(node.shared)),
        ready=lambda: os.path.ismount(node.shared),
    )
