"""Collects all invalid trainings, each with the error messages that it must cause."""

from fedoperator.api import strategy
from tests.support.api.mistakes.base import (
    MOUNTED,
    Mistake,
    a_claim,
    a_trainer,
    a_volume,
    participants,
)

MISTAKES = (
    Mistake(
        "an unknown field",
        {"quorum": {"on_miss": "Retry"}},
        ("spec.quorum.on_miss: no such field; did you mean onMiss?",),
        theirs='unknown field "spec.quorum.on_miss"',
    ),
    Mistake(
        "an unknown field of a participant",
        participants({}, {"Data": {}}),
        ("spec.participants[1].Data: no such field; did you mean data?",),
        theirs='unknown field "spec.participants[1].Data"',
    ),
    Mistake(
        "an unknown field with nothing in it",  # found by validation_parity.py
        {"quorum": {"maximum": None}},
        ("spec.quorum.maximum: no such field; did you mean minimum?",),
        theirs='unknown field "spec.quorum.maximum"',
    ),
    Mistake(
        "a parameter of a strategy with a capital letter",
        {"strategy": {"name": "FedProx", "Mu": 0.1}},
        ("spec.strategy.Mu: no such field; did you mean mu?",),
        theirs='unknown field "spec.strategy.Mu"',
    ),
    Mistake(
        "a strategy in small letters",
        {"strategy": {"name": "scaffold"}},
        (
            f'spec.strategy.name: "scaffold" is not {", ".join(strategy.NAMES)} '
            "or Custom; did you mean SCAFFOLD?",
        ),
        theirs='spec.strategy.name: Unsupported value: "scaffold"',
    ),
    Mistake(
        "a topology by queue without a queue",
        participants({}, {"trainer": {"topology": {"key": "rack", "by": "Queue"}}}),
        (
            "spec.scheduling.queueName: is missing, but a trainer's topology.by is Queue; set "
            "queueName, or set topology.by to Scheduler",
        ),
    ),
    Mistake(
        "a text for a number",
        {"rounds": "ten"},
        ('spec.rounds: "ten" is not a whole number; use 0 to 10000',),
        theirs='spec.rounds: Invalid value: "string"',
    ),
    Mistake(
        "true for a number",
        {"retries": True},
        ("spec.retries: true is not a whole number; use 0 to 100, or leave it out for 2",),
        theirs='spec.retries: Invalid value: "boolean"',
    ),
    Mistake(
        "no rounds",
        {"rounds": None},
        ("spec.rounds: is missing; give a whole number from 0 to 10000",),
        theirs="spec.rounds: Required value",
    ),
    Mistake(
        "no exchange",
        {"exchange": None},
        ("spec.exchange: is missing; give a mapping, like {size: 10Gi}",),
        theirs="spec.exchange: Required value",
    ),
    Mistake(
        "zero nodes",
        participants({}, {"trainer": {"nodes": 0}}),
        (
            "spec.participants[1].trainer.nodes: 0 is not a number of nodes; "
            "use 1 or more, or leave it out for 1",
        ),
        theirs="spec.participants[1].trainer.nodes in body should be greater than or equal to 1",
    ),
    Mistake(
        "too many rounds",
        {"rounds": 10001},
        ("spec.rounds: 10001 is too large; use 10000 or less",),
        theirs="spec.rounds in body should be less than or equal to 10000",
    ),
    Mistake(
        "a fraction of zero",
        {"selection": {"fraction": 0}},
        ("spec.selection.fraction: 0 is too small; use more than 0, or leave it out for 1.0",),
        theirs="spec.selection.fraction in body should be greater than 0",
    ),
    Mistake(
        "a quantity with a point and no quotes",
        a_trainer(resources={"limits": {"cpu": 0.5}}),
        ("spec.trainer.resources.limits.cpu: 0.5 is not a quantity; write it as a string, '0.5'",),
        theirs="spec.trainer.resources.limits.cpu: Invalid value",
    ),
    Mistake(
        "a quantity with a wrong unit",
        {"exchange": {"size": "10 GB"}},
        ('spec.exchange.size: "10 GB" is not a quantity; write it like 4, 500m or 2Gi',),
        theirs="spec.exchange.size in body should match",
    ),
    Mistake(
        "a participant twice",
        {"participants": [{"name": "north"}, {"name": "south"}, {"name": "north"}]},
        (
            'spec.participants[2].name: "north" is already used in spec.participants[0]; remove '
            "one of them",
        ),
        theirs="spec.participants[2]: Duplicate value",
    ),
    Mistake(
        "an access mode twice",
        {"exchange": {"size": "1Gi", "accessModes": ["ReadWriteMany", "ReadWriteMany"]}},
        (
            'spec.exchange.accessModes[1]: "ReadWriteMany" is already used in '
            "spec.exchange.accessModes[0]; remove one of them",
        ),
        theirs="spec.exchange.accessModes[1]: Duplicate value",
    ),
    Mistake(
        "no participants",
        {"participants": []},
        ("spec.participants: 0 entries; use 1 or more",),
        theirs="spec.participants in body should have at least 1 items",
    ),
    Mistake(
        "a participant that is a text",
        {"participants": ["north"]},
        (
            'spec.participants[0]: "north" is not a mapping; '
            "write a mapping of name, site, trainer, recipe, data, scratch, identity, base, "
            "adapterRank",
        ),
        theirs='spec.participants[0]: Invalid value: "string"',
    ),
    Mistake(
        "a participant with a capital letter",
        {"participants": [{"name": "Hospital A"}]},
        (
            'spec.participants[0].name: "Hospital A" is not a name of lower-case letters, '
            "digits and -; write it like hospital-a",
        ),
        theirs="spec.participants[0].name in body should match",
    ),
    Mistake(
        "a participant's name that is too long",
        {"participants": [{"name": "h" * 41}]},
        (f'spec.participants[0].name: "{"h" * 41}" is too long; use 40 characters or less',),
        theirs="spec.participants[0].name: Too long",
    ),
    Mistake(
        "an image's name that is too long",
        participants({"trainer": {"image": "i" * 513}}, {}),
        (
            f'spec.participants[0].trainer.image: "{"i" * 56}... is too long; use 512 characters '
            "or less, or leave it out",
        ),
        theirs="spec.participants[0].trainer.image: Too long",
    ),
    Mistake(
        "a word outside an enum",
        {"quorum": {"onMiss": "retry"}},
        ('spec.quorum.onMiss: "retry" is not Retry or Fail; did you mean Retry?',),
        theirs='spec.quorum.onMiss: Unsupported value: "retry"',
    ),
    Mistake(
        "a duration with a space",
        {"quorum": {"deadline": "10 min"}},
        ('spec.quorum.deadline: "10 min" is not a duration; write it like 1h30m, or leave it out',),
        theirs="spec.quorum.deadline in body should match",
    ),
    Mistake(
        "a deadline of zero",
        {"quorum": {"deadline": "0m0s"}},
        (
            "spec.quorum.deadline: 0m0s is zero; use 1s or more, or leave it out to wait for all "
            "participants",
        ),
    ),
    Mistake(
        "a hang timeout of zero",
        participants({"trainer": {"hangTimeout": "0s"}}, {}),
        (
            "spec.participants[0].trainer.hangTimeout: 0s is zero; use 10s or more, or leave it "
            "out to wait without limit",
        ),
    ),
    Mistake(
        "a grace period of zero",
        a_trainer(terminationGracePeriodSeconds=0),
        (
            "spec.trainer.terminationGracePeriodSeconds: 0 is not a number of seconds; "
            "use 1 or more, or leave it out for 30",
        ),
        theirs="spec.trainer.terminationGracePeriodSeconds in body should be greater than",
    ),
    Mistake(
        "a wrong value of optimizerState",
        {"optimizerState": "Kept"},
        ('spec.optimizerState: "Kept" is not Reset or Keep; did you mean Keep?',),
        theirs='spec.optimizerState: Unsupported value: "Kept"',
    ),
    Mistake(
        "a quorum above the participants",
        {"quorum": {"minimum": 3}},
        (
            "spec.quorum.minimum: 3 participants can never report, because there are only 2; use "
            "2 or less, or add participants",
        ),
    ),
    Mistake(
        "a quorum above what a round invites",
        {"quorum": {"minimum": 2}, "selection": {"fraction": 0.5}},
        (
            "spec.quorum.minimum: 2 participants are more than a round invites; raise "
            "selection.minimum to 2, or lower quorum.minimum",
        ),
    ),
    Mistake(
        "a selection above the participants",
        {"selection": {"minimum": 3}},
        (
            "spec.selection.minimum: 3 participants cannot be selected, because there are only 2; "
            "use 2 or less, or add participants",
        ),
    ),
    Mistake(
        "an evaluator that is no participant",
        {"evaluation": {"by": "west"}},
        (
            "spec.evaluation.by: west is not a participant; use the name of one, or Participants "
            "for all of them",
        ),
    ),
    Mistake(
        "a stop without an evaluation",
        {"stop": {"metric": "accuracy", "target": 0.9}},
        ("spec.stop: needs the metrics of an evaluation; add spec.evaluation: {}",),
    ),
    Mistake(
        "a stop without a reason",
        {"stop": {"metric": "accuracy"}, "evaluation": {}},
        ("spec.stop: has no stopping condition; add target, patience, or both",),
    ),
    Mistake(
        "a user that the platform would ignore",
        {"security": {"assignedBy": "Platform", "runAsUser": 1000}},
        (
            "spec.security.assignedBy: Platform ignores runAsUser, runAsGroup and fsGroup; remove "
            "them, or use Spec",
        ),
    ),
    Mistake(
        "no image",
        {"trainer": {"command": ["c"]}, **participants({}, {"trainer": {"image": "i"}})},
        ("spec.trainer.image: is missing; set it here, or in the trainer of every participant",),
    ),
    Mistake(
        "no command",
        {"trainer": {"image": "i"}},
        ("spec.trainer.command: is missing; set it here, or in the trainer of every participant",),
    ),
    Mistake(
        "a reserved environment variable",
        a_trainer(env=[{"name": "MASTER_ADDR", "value": "x"}]),
        (
            "spec.trainer.env[0].name: MASTER_ADDR is set by fedtrain itself; remove it, or use "
            "another name",
        ),
    ),
    Mistake(
        "an environment variable with a reserved beginning, at a participant",
        participants({}, {"trainer": {"env": [{"name": "PET_NNODES", "value": "2"}]}}),
        (
            "spec.participants[1].trainer.env[0].name: PET_NNODES is set by fedtrain itself; "
            "remove it, or use another name",
        ),
    ),
    Mistake(
        "an environment variable without a value",
        a_trainer(env=[{"name": "A"}]),
        ("spec.trainer.env[0]: A needs either value (which may be empty) or valueFrom",),
    ),
    Mistake(
        "a value from two sources",
        a_trainer(
            env=[
                {
                    "name": "A",
                    "valueFrom": {
                        "secretKeyRef": {"name": "s", "key": "k"},
                        "configMapKeyRef": {"name": "c", "key": "k"},
                    },
                }
            ]
        ),
        ("spec.trainer.env[0].valueFrom: set exactly one of secretKeyRef, configMapKeyRef",),
    ),
    Mistake(
        "an environment variable twice",
        a_trainer(env=[{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]),
        (
            'spec.trainer.env[1].name: "A" is already used in spec.trainer.env[0]; remove one of '
            "them",
        ),
        theirs="spec.trainer.env[1]: Duplicate value",
    ),
    Mistake(
        "a volume without a source",
        a_trainer(volumes=[{"name": "cache", "mountPath": "/cache"}]),
        (
            "spec.trainer.volumes[0]: set exactly one of persistentVolumeClaim, configMap, "
            "secret, emptyDir",
        ),
    ),
    Mistake(
        "a volume over the exchange",
        a_trainer(volumes=[a_volume(mountPath="/fedtrain/global")]),
        (
            "spec.trainer.volumes[0].mountPath: /fedtrain/global hides /fedtrain, /tmp or "
            "/scratch, which fedtrain uses; use another path",
        ),
    ),
    Mistake(
        "data over the scratch space",
        participants({"data": {"claimName": "north-data", "mountPath": "/tmp/"}}, {}),
        (
            "spec.participants[0].data.mountPath: /tmp/ hides /fedtrain, /tmp or /scratch, "
            "which fedtrain uses; use another path",
        ),
    ),
    Mistake(
        "a mount path with two dots",
        a_trainer(volumes=[a_volume(mountPath="/data/../fedtrain")]),
        (
            'spec.trainer.volumes[0].mountPath: "/data/../fedtrain" is not an absolute path '
            "without colons, . and ..; write it like /data",
        ),
        theirs="spec.trainer.volumes[0].mountPath in body should match",
    ),
    Mistake(
        "two volumes at one path",
        a_trainer(volumes=[a_volume(), a_volume(name="other")]),
        ("spec.trainer.volumes: /cache is mounted twice; give each volume a path of its own",),
        theirs=None,
    ),
    Mistake(
        "data where a volume is",
        {
            **a_trainer(volumes=[a_volume(mountPath="/data")]),
            **participants({}, {"data": {"claimName": "south-data"}}),
        },
        (
            "spec.participants[1].data.mountPath: /data is mounted twice; "
            "give each volume a path of its own",
        ),
        theirs=None,
    ),
    Mistake(
        "the exchange among the volumes of all trainers",
        a_trainer(volumes=[a_volume(), a_claim("digits-exchange")]),
        (f"spec.trainer.volumes[1].persistentVolumeClaim.claimName: {MOUNTED('digits-exchange')}",),
        theirs=f"spec.trainer.volumes: Invalid value: {MOUNTED('digits-exchange')}",
    ),
    Mistake(
        "the exchange as the data of a participant",
        participants({"data": {"claimName": "north-data"}}, {"data": {"claimName": "shared"}})
        | {"exchange": {"claimName": "shared"}},
        (f"spec.participants[1].data.claimName: {MOUNTED('shared')}",),
        theirs=f"spec.participants: Invalid value: {MOUNTED('shared')}",
    ),
    Mistake(
        "the exchange among a participant's volumes, if only to read",
        participants({"trainer": {"volumes": [a_claim("shared", readOnly=True)]}}, {})
        | {"exchange": {"claimName": "shared"}},
        (
            "spec.participants[0].trainer.volumes[0].persistentVolumeClaim.claimName: "
            f"{MOUNTED('shared')}",
        ),
        theirs=f"spec.participants: Invalid value: {MOUNTED('shared')}",
    ),
    Mistake(
        "a history of one model",
        {"keep": {"last": 1}},
        ("spec.keep.last: 1 is too small; use 2 or more, or leave it out for 3",),
        theirs="spec.keep.last in body should be greater than or equal to 2",
    ),
    Mistake(
        "parameters that are a data set",
        {"parameters": {"table": "x" * 40_000}},
        (
            "spec.parameters: has 40012 bytes as JSON; the limit is 32768, so put large values "
            "into a file of the image or a ConfigMap",
        ),
        theirs=None,
    ),
    Mistake(
        "an exchange with a claim and a size",
        {"exchange": {"claimName": "exchange", "size": "1Gi"}},
        ("spec.exchange: set either claimName (existing claim) or size (new claim)",),
    ),
    Mistake(
        "a model from a claim without a path",
        {"model": {"claimName": "models"}},
        (
            "spec.model: claimName and path must be set together; to continue an earlier training, "
            "name it in model.from instead",
        ),
    ),
    Mistake(
        "a model from two sources",
        {"model": {"init": {}, "claimName": "models", "path": "a.safetensors"}},
        ("spec.model: set either init, or from, or claimName and path",),
    ),
    Mistake(
        "a training that continues from itself",
        {"model": {"from": "digits"}},
        (
            "spec.model.from: names this training itself; give the new training another "
            "metadata.name",
        ),
    ),
    Mistake(
        "a training that rolls back to its own round",
        {"model": {"from": "digits@15"}},
        (
            "spec.model.from: names this training itself; give the new training another "
            "metadata.name",
        ),
    ),
    Mistake(
        "a path that leaves its claim",
        {"model": {"claimName": "models", "path": "../a.safetensors"}},
        (
            'spec.model.path: "../a.safetensors" is not a relative path without . and ..; '
            "write it like models/base.safetensors, or leave it out",
        ),
        theirs="spec.model.path in body should match",
    ),
    Mistake(
        "the root user",
        {"security": {"runAsUser": 0}},
        (
            "spec.security.runAsUser: 0 is not a user or group id other than root's; "
            "use 1 or more, or leave it out for 65532",
        ),
        theirs="spec.security.runAsUser in body should be greater than or equal to 1",
    ),
    Mistake(
        "two mistakes",
        {"exchange": {}, "quorum": {"minimum": 9, "deadline": "0s"}},
        (
            "spec.exchange: set either claimName (existing claim) or size (new claim)",
            "spec.quorum.deadline: 0s is zero; use 1s or more, or leave it out to wait for all "
            "participants",
        ),
    ),
)
