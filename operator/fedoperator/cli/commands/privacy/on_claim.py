"""Runs a `fedtrain privacy` command on a scratch claim.

The command runs in the temporary pod, rather than on a copy, so that it takes the ledger's lock
like the trainers that may be running.
"""

import argparse
from collections.abc import Sequence
from dataclasses import replace

from fedoperator.api.pod_defaults import BUILT_IN
from fedoperator.api.security import DEFAULT_ID, Security
from fedoperator.client import training_reader
from fedoperator.client.installation import find_installation
from fedoperator.client.kube import Document, KubeClient
from fedoperator.client.volumes import saved_settings, temporary_pod, training_pods
from fedoperator.client.volumes.pod_exec import ExecError
from fedoperator.client.volumes.temporary_pod import Mount
from fedoperator.common import escape, pod_commands
from fedoperator.common.errors import UsageError
from fedoperator.resources import claims
from fedoperator.sites.records.storage import CLAIM as SITE_CLAIM


def run(name: str, words: Sequence[str], options: argparse.Namespace) -> int:
    """Run `fedtrain privacy WORDS FOLDER` for the claim `name`. Raises UsageError."""
    server = KubeClient(options.namespace, options.kubeconfig, options.context)
    if (claim := server.read_claim(name)) is None:
        raise UsageError(f"namespace {server.namespace} has no claim {name}; check the name and -n")
    mount = Mount(name, is_writable=words[0] != "show")
    uses = [
        (training, use.field)
        for training in training_reader.list_trainings(server, [name])
        for use in claims.list_uses(training.spec)
        if use.claim == name
    ]
    if owners := [training for training, field in uses if field == "scratch"]:
        owner = min(owners, key=lambda training: training.status.terminal)
        pod = training_pods.TrainingPods(server, owner, options.image).build("privacy", [mount])
    elif uses:
        what = f"pvc/{name} is an input of the training {uses[0][0].name}"
        raise UsageError(f"{what}; the ledger is on the claim in participants[].scratch")
    else:
        pod = _build_without_training(server, claim, replace(mount, is_input=True), options.image)
    command = ["python", "-m", "fedoperator.cli", "privacy", *words, mount.path]
    if words[0] == "limit" and (owners or options.claim or saved_settings.read_spec(claim)):
        command.append("--claim")
    with temporary_pod.start(server, pod) as execute, execute(command) as stream:
        try:
            print(escape.lines(stream.finish().decode(errors="replace")), end="")
        except ExecError as error:  # a command in its message must work outside of the pod
            message = pod_commands.point_to_claim(str(error), mount.path, name, server.namespace)
            raise ExecError(message) from error
    return 0


def _build_without_training(
    server: KubeClient, claim: Document, mount: Mount, image: str | None
) -> Document:
    saved = saved_settings.read_spec(claim)
    if mount.claim == SITE_CLAIM or (not saved and server.read_claim(SITE_CLAIM)):
        remedy = f"leave out pvc/{mount.claim}, and pass -n {server.namespace}"
        raise UsageError(f"at a site, the agent keeps the ledger; {remedy}")
    installed = find_installation(server)
    if (image := image or (installed.controller_image if installed else None)) is None:
        raise UsageError(training_pods.describe_missing_image(server))
    if not claims.is_bound(claim):
        raise UsageError(
            f"pvc/{mount.claim} has no volume yet, and no training says on which nodes it is "
            "needed; apply the training with spec.suspend: true first"
        )
    defaults = installed.defaults if installed else BUILT_IN
    ids = Security(assigned_by=defaults.security_assigned_by).ids
    context = {**ids, "fsGroupChangePolicy": "OnRootMismatch"}
    usual = defaults.to_dict() | {"securityContext": context}
    if server.namespace == defaults.release.namespace:
        secrets = (*defaults.image_pull_secrets, *defaults.release.image_pull_secrets)
        usual["imagePullSecrets"] = [secret.to_dict() for secret in secrets]
    if saved and not claims.is_single_node(claim):
        saved = saved_settings.drop_gpu_toleration(saved, defaults)
    settings = saved_settings.select_settings(saved or usual, defaults)
    if settings.spec.get("securityContext", {}).get("fsGroup") == DEFAULT_ID:
        settings = replace(settings, own_claims=frozenset())
    pod = temporary_pod.build_pod(f"{mount.claim}-privacy", image, [mount], settings)
    temporary_pod.join_holders(pod, [claim], server.list(server.core_path("pods")))
    return pod
