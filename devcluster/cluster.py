"""Starts and stops the cluster, and reports its state."""

import os
import pathlib
import sys
import time

from devcluster import (
    api,
    binaries,
    cgroups,
    components,
    images,
    lock,
    network,
    packages,
    prepare,
    process,
    recipes,
    report,
    settings,
    shell,
    teardown,
    version,
)

START_LIMIT = 120.0
PROGRAMS = tuple(name for name in recipes.BINARIES if name not in ("helm", "kwok"))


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


def up() -> None:
    """Create and start missing parts of the cluster, and wait until pods can run."""
    current = settings.settings()
    if current.foreign_kubeconfig is not None:
        report.say(f"KUBECONFIG is set: using the cluster of {current.foreign_kubeconfig} as it is")
        return
    began = time.monotonic()
    _require_root()
    packages.ensure()
    binaries.build_all(PROGRAMS)
    kubernetes = shell.run(binaries.path("kube-apiserver"), "--version").strip()
    with lock.alone("cluster", seconds=START_LIMIT * 3):
        teardown.remember(current)
        version.record(current.state, kubernetes)
        prepare.certify(current)
        prepare.configure(current)
        network.create(current.netns)
        cgroups.create()
        for stage in components.all_components(current):
            _start(current, stage)
            if any(component.name == "registry" for component in stage):
                _load_pause()
            if any(component.name == "kube-apiserver" for component in stage):
                _apply_addons(current)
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
            [*network.entering(current.netns), *component.command],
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


def _load_pause() -> None:
    """Push the pause image, which each pod needs for its sandbox."""
    name, _, _ = settings.PAUSE_IMAGE.partition(":")
    host, _, port = settings.REGISTRY_ADDRESS.partition(":")
    if not api.healthy(host, int(port), f"/v2/{name}/tags/list"):
        images.load(images.pause())


def _apply_addons(current: settings.Settings) -> None:
    kubectl = binaries.path("kubectl")
    arguments = ("apply", "--server-side", "-f", settings.HERE / "addons.yaml")
    shell.run(kubectl, f"--kubeconfig={current.kubeconfig}", *arguments)


def _wait_for_pods(current: settings.Settings) -> None:
    """Wait until the controller manager has made the default ServiceAccount, which pods need."""

    def account() -> bool:
        try:
            path = "/api/v1/namespaces/default/serviceaccounts/default"
            components.server(current.pki).request("GET", path)
        except (api.ApiError, *api.UNREACHABLE):
            return False
        return True

    log = current.logs / "kube-controller-manager.log"
    report.wait_for("the default service account", account, seconds=60, log=log)
