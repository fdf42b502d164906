"""Configures kwok: it simulates one huge node, and pods that start at once and end after a set
time.

Training pods run for a random time between PLAYED_FOR and PLAYED_UPTO, environment variables of
their container. Pods of other roles run for half a second. All pods succeed and end with the
termination messages of a real training.
"""

import re
from typing import Any

Object = dict[str, Any]

METRICS = ("accuracy", "f1", "loss", "perplexity", "precision", "recall")

_STATUS = """
{{ $now := Now }}
{{ $role := index .metadata.labels "fedtrain.dev/role" }}
{{ $half := .metadata.uid | replace "-" "" }}
containerStatuses:
{{ range .spec.containers }}
- image: {{ .image | Quote }}
  name: {{ .name | Quote }}
  ready: %(ready)s
  restartCount: 0
  state:
    %(state)s
{{ end }}
"""

_RUNNING = """
conditions:
{{ range (list "PodScheduled" "Initialized" "ContainersReady" "Ready") }}
- {type: {{ . }}, status: "True", lastTransitionTime: {{ Now | Quote }}}
{{ end }}
phase: Running
{{ $t := index .metadata.labels "fedtrain.dev/training" | default "" }}
{{ $p := index .metadata.labels "fedtrain.dev/participant" | default "" }}
{{ $t = regexReplaceAll "[^0-9]" $t "" | atoi }}
{{ $p = regexReplaceAll "[^0-9]" $p "" | atoi }}
podIP: 127.{{ add1 $t }}.{{ div $p 250 }}.{{ mod $p 250 | add1 }}
startTime: {{ Now | Quote }}
"""

_ENDED = """
conditions:
- {type: PodScheduled, status: "True", lastTransitionTime: {{ Now | Quote }}}
- {type: Ready, status: "False", reason: PodCompleted, lastTransitionTime: {{ Now | Quote }}}
phase: Succeeded
"""


def locate_pod(training: str, participant: str) -> str:
    """The address that `_RUNNING` gives a pod. It is on this machine, because the operator asks it
    for progress."""
    first, second = (int(re.sub("[^0-9]", "", name) or 0) for name in (training, participant))
    return f"127.{first + 1}.{second // 250}.{second % 250 + 1}"


def _message() -> str:
    """A kwok template for the termination messages of simulated pods, by role."""
    digest = '"digest":"sha256:{{ $half }}{{ $half }}"'
    metrics = ",".join(f'"{name}":0.{{{{ randNumeric 12 }}}}' for name in METRICS)
    results = {
        "prepare": "",
        "init": f'{digest},"size":1048576',
        "train": f'{digest},"samples":1{{{{ randNumeric 4 }}}},"steps":400,"seconds":12.5,'
        f'"metrics":{{{metrics}}}',
        "evaluate": f'"samples":100,"metrics":{{{metrics}}}',
        "personalize": f'"samples":100,"before":{{{metrics}}},"metrics":{{{metrics}}}',
        "aggregate": f'{digest},"verdicts":"","reasons":{{}},"bytes":1048576,"seconds":1.5,'
        '"peakMemory":1048576',
    }
    chosen = "".join(
        f'{{{{ if eq $role "{role}" }}}}{result}{{{{ end }}}}' for role, result in results.items()
    )
    return f'{{"reason":"Completed","message":"","result":{{ {chosen} }}}}'


def _stage(name: str, kind: str, when: list[Object], template: str, delay: Object) -> Object:
    return {
        "apiVersion": "kwok.x-k8s.io/v1alpha1",
        "kind": "Stage",
        "metadata": {"name": name},
        "spec": {
            "resourceRef": {"apiGroup": "v1", "kind": kind},
            "selector": {"matchExpressions": when},
            "delay": delay,
            "next": {"delete": True} if not template else {"statusTemplate": template},
        },
    }


def _phase(phase: str) -> Object:
    return {"key": ".status.phase", "operator": "In", "values": [phase]}


def _variable(name: str) -> Object:
    where = f'.spec.containers[0].env[] | select(.name == "{name}") | .value'
    return {"expressionFrom": where}


def stages() -> list[Object]:
    lives: Object = {"key": ".metadata.deletionTimestamp", "operator": "DoesNotExist"}
    dies = {**lives, "operator": "Exists"}
    state = "running: {startedAt: {{ $now | Quote }}}"
    running = _STATUS % {"ready": "true", "state": state} + _RUNNING
    # The YAML has single quotes around the termination message, since its JSON holds double quotes.
    said = _message()
    state = (
        "terminated:\n      exitCode: 0\n      reason: Completed\n"
        "      finishedAt: {{ $now | Quote }}\n      startedAt: {{ $now | Quote }}\n"
        f"      message: '{said}'"
    )
    ended = _STATUS % {"ready": "false", "state": state} + _ENDED
    role = {"key": '.metadata.labels["fedtrain.dev/role"]', "operator": "In", "values": ["train"]}
    other = {**role, "operator": "NotIn"}
    half = {"durationMilliseconds": 500, "jitterDurationMilliseconds": 500}
    played = {
        "durationMilliseconds": 500,
        "durationFrom": _variable("PLAYED_FOR"),
        "jitterDurationMilliseconds": 500,
        "jitterDurationFrom": _variable("PLAYED_UPTO"),
    }
    new = {"key": ".status.phase", "operator": "NotIn", "values": ["Running"]}
    return [
        # The stage for nodes is necessary, since kwok simulates pods only on simulated nodes.
        _stage("node-runs", "Node", [new], "phase: Running", {}),
        _stage("pod-runs", "Pod", [lives, _phase("Pending")], running, {}),
        _stage("pod-trains", "Pod", [lives, _phase("Running"), role], ended, played),
        _stage("pod-ends", "Pod", [lives, _phase("Running"), other], ended, half),
        _stage("pod-goes", "Pod", [dies], "", {}),
    ]


def node() -> Object:
    """The simulated node, which has room for all pods.

    The node stays ready, since no controller checks its heartbeats.
    """
    room = {"cpu": "100k", "memory": "1Pi", "pods": "1M"}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": "played"},
        "status": {
            "allocatable": room,
            "capacity": room,
            "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady"}],
        },
    }
