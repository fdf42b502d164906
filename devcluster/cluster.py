"""Starts and stops the cluster, and reports its state."""

import collections.abc
import contextlib
import json
import os
import pathlib
import sys
import time

from devcluster import (
    api,
    binaries,
    cgroups,
    components,
    configs,
    gluster,
    images,
    layout,
    lock,
    network,
    packages,
    prepare,
    process,
    provisioner,
    recipes,
    report,
    settings,
    shell,
    teardown,
    version,
)

START_LIMIT = 120.0
ON_DEMAND = ("helm", "kwok", "kube-router", "kueue", "vc-scheduler", "vc-controller-manager")
"""Programs that a cluster starts without, and that are compiled when they are first used."""
PROGRAMS = tuple(name for name in recipes.BINARIES if name not in ON_DEMAND)


def kubeconfig() -> pathlib.Path:
    """The kubeconfig of the cluster in use: $KUBECONFIG, or the kubeconfig that `up` wrote."""
    current = settings.settings()
    return current.foreign_kubeconfig or current.kubeconfig


def is_up() -> bool:
    """Whether the cluster in use answers.

    If `up` created the cluster, all its components must be ready.
    """
    current = settings.settings()
    if current.foreign_kubeconfig is not None:
        kubectl = binaries.path("kubectl")
        command = (kubectl if kubectl.exists() else "kubectl", "get", "--raw=/readyz")
        try:
            shell.run(*command, f"--kubeconfig={kubeconfig()}", "--request-timeout=5s")
        except report.DevclusterError:
            return False
        return True
    return current.kubeconfig.exists() and all(ready for _, _, ready in status())


def up(wanted: layout.Layout | None = None) -> None:
    """Create and start missing parts of the cluster, and wait until pods can run.

    Without `wanted`, an existing cluster keeps its layout.
    """
    current = settings.settings()
    if current.foreign_kubeconfig is not None:
        if wanted is not None:
            raise report.DevclusterError(
                f"KUBECONFIG names a cluster of yours; unset it to create one with `{wanted}`"
            )
        report.say(f"KUBECONFIG is set: using the cluster of {current.foreign_kubeconfig} as it is")
        return
    began = time.monotonic()
    _require_root()
    wanted = wanted or layout.read(current.state)
    nodes = current.nodes[: wanted.nodes]
    _install_programs(wanted)
    kubernetes = shell.run(binaries.path("kube-apiserver"), "--version").strip()
    with lock.alone("cluster", seconds=START_LIMIT * 3):
        teardown.remember(current)
        version.record(current.state, kubernetes)
        layout.record(current.state, wanted)
        prepare.certify(current, wanted)
        prepare.configure(current, wanted)
        network.create(current.place, nodes)
        for node in nodes:
            cgroups.create(node.name)
        for stage in components.all_components(current):
            _start(current, stage)
            if any(component.name == "registry" for component in stage):
                _load_pause(current)
            if any(component.name == "kube-apiserver" for component in stage):
                _apply_addons(current, wanted)
        _wait_for_pods(current)
    seconds = time.monotonic() - began
    report.say(f"{kubernetes} is up after {seconds:.1f} s; kubeconfig: {current.kubeconfig}")


def down() -> None:
    """Remove the cluster from this machine. Compiled programs and images stay in the cache."""
    current = settings.settings()
    _require_root()
    packages.extend_path()
    with lock.alone("cluster", seconds=START_LIMIT * 3), report.step("taking the cluster down"):
        teardown.everything(current)


@contextlib.contextmanager
def temporary(wanted: layout.Layout) -> collections.abc.Iterator[None]:
    """Create a cluster that nobody else uses, and select it while the context lasts."""
    names = {f"cluster-{number}": number for number in settings.TEMPORARY}
    with lock.any_of(list(names), seconds=1800) as name, settings.select(names[name]):
        down()  # a killed process may have left its cluster
        try:
            up(wanted)
            yield
        finally:
            down()


def list_nodes() -> list[str]:
    """The names of the cluster's nodes, including stopped ones."""
    current = settings.settings()
    return [node.name for node in current.nodes[: layout.read(current.state).nodes]]


def add_registry_name(host: str) -> None:
    """Let the nodes pull the images of `host` from the cluster's own registry."""
    current = settings.settings()
    for node in current.nodes[: len(list_nodes())]:
        file = node.config / "certs.d" / host / "hosts.toml"
        shell.write(file, configs.registry_hosts(current.place))


def stop_node(name: str) -> None:
    """Kill a node's kubelet and pods, but not the control plane. `up` starts the node again."""
    current, names = settings.settings(), list_nodes()
    if name not in names:
        raise report.DevclusterError(f"{name} is not one of the nodes {', '.join(names)}")
    _require_root()
    teardown.stop_node(current, current.nodes[names.index(name)])


def status() -> list[tuple[str, str, bool]]:
    """(name, state, readiness) of each component, in the order in which components start."""
    current = settings.settings()
    lines = []
    for stage in components.all_components(current):
        for component in stage:
            running = _record(current, component.name).running()
            ready = running is not None and component.ready()
            state = "not running" if running is None else "ready" if ready else "not ready"
            pid = "" if running is None else f" (pid {running.pid})"
            lines.append((component.name, state + pid, ready))
    return lines


def log_of(component: str) -> pathlib.Path:
    """The log of a component. Raises DevclusterError if the name is unknown."""
    current = settings.settings()
    names = [one.name for stage in components.all_components(current) for one in stage]
    if component not in names:
        raise report.DevclusterError(f"{component} is not one of {', '.join(names)}")
    return current.logs / f"{component}.log"


def _record(current: settings.Settings, name: str) -> process.Record:
    return process.Record(current.state / "pids" / f"{name}.json")


def _require_root() -> None:
    if sys.platform != "linux" or os.geteuid() != 0:
        raise report.DevclusterError("a cluster on this machine needs Linux and root")


def _install_programs(wanted: layout.Layout) -> None:
    packages.ensure()
    binaries.build_all(PROGRAMS)
    if "shared" in wanted.storage:
        packages.ensure(gluster.PACKAGES)
    if wanted.network_policies:
        packages.ensure({"ipset": "ipset"})
        binaries.build_all(["kube-router"])


def _start(current: settings.Settings, stage: tuple[components.Component, ...]) -> None:
    """Start the components of a stage that do not run, and restart those whose command or files
    have changed.

    Wait until all components of the stage are ready.
    """
    for component in stage:
        record = _record(current, component.name)
        recorded = record.read()
        fingerprint = component.fingerprint
        if record.running() is not None and recorded is not None and recorded[1] == fingerprint:
            continue
        record.stop()
        report.say(f"starting {component.name}")
        record.start(
            [*network.entering((component.node or current.nodes[0]).netns), *component.command],
            log=current.logs / f"{component.name}.log",
            fingerprint=fingerprint,
        )
    for component in stage:
        _await(current, component)


def _await(current: settings.Settings, component: components.Component) -> None:
    record = _record(current, component.name)
    report.wait_for(
        component.name,
        component.ready,
        seconds=START_LIMIT,
        log=current.logs / f"{component.name}.log",
        alive=lambda: record.running() is not None,
    )


def _load_pause(current: settings.Settings) -> None:
    """Push the pause image, which each pod needs for its sandbox."""
    name, _, _ = settings.PAUSE_IMAGE.partition(":")
    host, _, port = current.place.registry_address.partition(":")
    if not api.healthy(host, int(port), f"/v2/{name}/tags/list"):
        images.load(images.pause())


def _apply_addons(current: settings.Settings, wanted: layout.Layout) -> None:
    classes = "\n".join(
        json.dumps(provisioner.build_class(name, is_default=name == wanted.storage[0]))
        for name in wanted.storage
    )
    kubectl = binaries.path("kubectl")
    arguments = ("apply", "--server-side", "-f", settings.HERE / "addons.yaml", "-f", "-")
    shell.run(kubectl, f"--kubeconfig={current.kubeconfig}", *arguments, stdin=classes)


def _wait_for_pods(current: settings.Settings) -> None:
    """Wait until the controller manager has made the default ServiceAccount, which pods need."""

    def account() -> bool:
        try:
            path = "/api/v1/namespaces/default/serviceaccounts/default"
            components.server(current).request("GET", path)
        except (api.ApiError, *api.UNREACHABLE):
            return False
        return True

    log = current.logs / "kube-controller-manager.log"
    report.wait_for("the default service account", account, seconds=60, log=log)
