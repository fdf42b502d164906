"""Builds the commands that run workloads locally, and checks a spec against this machine."""

import contextlib
import os
import secrets
import shutil
import socket
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from fedoperator.api.recipe_command import is_recipe
from fedoperator.api.trainer import EnvVar, TrainerFields, count_accelerators
from fedoperator.api.training import TrainingSpec
from fedoperator.resources import containers, pod_env
from fedoperator.rounds.workloads import Workload
from fedoperator.runtime import gpu_discovery, gpu_sharing, scratch, strategy_check
from fedoperator.runtime.processes import Command
from fedoperator.runtime.run_directory import RunDir
from fedtrain import contract
from fedtrain.common import installation

_SUPPORTED_FIELDS = frozenset(
    {"command", "args", "env", "nodes", "processesPerNode"}
    | {"terminationGracePeriodSeconds", "hangTimeout"}
)
"""The fields of a trainer that have an effect on this machine."""

NO_IMAGE = "none"
"""The value of the required field `image` if a trainer of `fedtrain run` names no image."""

GRACE_SECONDS = 10.0
"""Default time from SIGTERM to SIGKILL: enough to stop torchrun and save a small model."""

SHUTDOWN_SECONDS = 100.0
"""The least time that a script gets instead if the agent or `fedtrain run` itself is stopped. It
fits into the two minutes of notice that the manual's Slurm job asks for."""

TRIAL_SCRATCH = "scratch"
"""A trial's scratch and ledger, in the folder of its stand-in training, which is deleted."""

_PORTS = range(20_000, 30_000)

LOOPBACK = "lo" if sys.platform == "linux" else "lo0"


@dataclass(frozen=True, slots=True, kw_only=True)
class HubAddress:
    """Address of a local run's hub, and the token that the hub and `fedtrain run` share."""

    port: int
    token: str = field(default_factory=lambda: secrets.token_hex(16), repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """The local machine. `scripts` is the trainers' working directory, and `claims` and `secrets`
    map names to the directories from --claim and --secret. At a site, `runs_whole_training` is
    False and `base` is the directory of the downloaded base model. `gpus` names its GPUs as
    CUDA_VISIBLE_DEVICES does, and `inspected` has what torch says about them."""

    folder: RunDir
    scripts: Path
    claims: Mapping[str, Path]
    secrets: Mapping[str, Path] = field(default_factory=dict)
    hub: HubAddress = field(default_factory=lambda: HubAddress(port=free_port()))
    runs_whole_training: bool = True
    base: Path | None = None
    gpus: tuple[str, ...] = ()
    inspected: tuple[gpu_discovery.Card, ...] = ()

    @property
    def cards(self) -> tuple[gpu_discovery.Card, ...]:
        return self.inspected or tuple(gpu_discovery.Card(name=name) for name in self.gpus)

    def inspect_gpus(self, warn: Callable[[str], None]) -> Machine:
        """This machine with what torch says about its GPUs, which is asked only once."""
        cards = self.inspected or gpu_discovery.inspect_cards(self.gpus, inherited_env(), warn)
        return replace(self, inspected=cards)

    def build_commands(self, workload: Workload, uid: str) -> list[Command]:
        """One command per node. `uid` takes the place of the Job's uid."""
        root = str(self.folder.exchange / workload.folder)
        logs = self.log_paths(workload.name, workload.nodes)
        trainer = workload.trainer
        if trainer is None:
            workload = replace(workload, task=self._localize_task(workload))
            arguments = [sys.executable, "-P", "-m", workload.program]
            environment = inherited_env()
        else:
            command = [*(trainer.command or []), *(trainer.args or [])]
            if command[:1] in (["python"], ["python3"]):
                command[0] = sys.executable
            arguments = [sys.executable, "-P", "-m", *containers.entrypoint(workload), *command]
            environment = inherited_env() | _literal_env(trainer) | _rendezvous_env()
            if is_recipe(trainer):
                # Like -P, which torchrun lacks: a user's tokenize.py must not replace Python's.
                environment["PYTHONSAFEPATH"] = "1"
        environment |= pod_env.build_variables(workload, root) | {"HOME": os.path.expanduser("~")}
        if workload.resident:
            environment[contract.CARRIER_ENV] = uid
            environment[contract.HUB_ENV] = f"127.0.0.1:{self.hub.port}"
            if not self.runs_whole_training:
                environment[contract.SITE_HUB_ENV] = "1"
            if workload.key.role is contract.Role.PREPARE:
                environment[contract.HUB_TOKEN_ENV] = self.hub.token
        environment[contract.GRACE_ENV] = f"{shutdown_period(workload):g}"
        if self.runs_whole_training:
            environment[contract.FLUSH_ENV] = "0"
            environment[contract.PROGRESS_ENV] = str(self.folder.children / workload.name)
        elif workload.ledger is not None:
            environment[contract.PROGRESS_ENV] = f"{root}/updates/{workload.key.participant}"
        if workload.has_scratch and workload.trial_seconds is not None:
            Path(root, TRIAL_SCRATCH).mkdir(exist_ok=True)
            environment[contract.SCRATCH_ENV] = str(Path(root, TRIAL_SCRATCH))
        elif workload.has_scratch:
            name = workload.key.participant
            own = scratch.create(self.folder, name, workload.scratch, self.claims)
            environment[contract.SCRATCH_ENV] = str(own)
            if workload.ledger is not None:
                environment[contract.LEDGER_ENV] = str(self.folder.root / workload.ledger)
        self._set_data_env(workload, environment)
        environment |= self._base_model_env(workload)
        if isinstance(workload.task, contract.OutputTask):
            environment[contract.OUTPUT_ENV] = str(self.locate_output(workload.task.claim))
        if workload.secret is not None:
            environment[contract.IDENTITY_ENV] = str(self.secrets[workload.secret])
        runs_users_code = trainer is not None or workload.runs_custom_strategy
        return [
            Command(
                arguments=arguments,
                environment=environment
                | {
                    "PET_NODE_RANK": str(node),
                    contract.SHARD_ENV: str(node),
                    contract.MESSAGE_ENV: str(self.message_path(workload.name, node)),
                },
                folder=self.scripts if runs_users_code else self.folder.root,
                log=logs[node],
            )
            for node in range(workload.nodes)
        ]

    def locate_output(self, claim: str) -> Path:
        """The folder that stands for the claim of spec.output."""
        return self.claims.get(claim, self.folder.output)

    def message_path(self, name: str, node: int) -> Path:
        """The file for the termination message of one node of a workload."""
        return self.folder.children / name / f"message-{node}"

    def log_paths(self, name: str, nodes: int) -> list[Path]:
        """The log files of a workload's nodes."""
        if nodes == 1:
            return [self.folder.logs / f"{name}.log"]
        return [self.folder.logs / f"{name}-{node}.log" for node in range(nodes)]

    def find_problems(self, spec: TrainingSpec) -> Iterator[str]:
        """The reasons why a training cannot run on this machine, each with its remedy."""
        yield from scratch.find_problems(self.folder, spec, self.claims)
        yield from strategy_check.find_problems(spec, self.scripts, inherited_env())
        if spec.recipe and spec.parties and (problem := _describe_missing_libraries()):
            yield problem
        if any(party.name in spec.key_holders for party in spec.participants):
            problem = installation.describe_missing("a key holder", "cryptography")
            if problem:
                yield problem
        for party in spec.parties:
            request = gpu_sharing.build_request(party.name, spec.trainer_for(party), len(self.gpus))
            if request.refusal:
                yield request.refusal
        for name, claim in _model_claims(spec):
            if claim not in self.claims:
                yield f"{name}: {claim} is not on this machine; add --claim {claim}=FOLDER"
        for party in spec.parties if spec.recipe else ():
            variables = {variable.name for variable in spec.trainer_for(party).env or []}
            if party.data is None or contract.DATA_ENV in variables:
                continue
            if (claim := party.data.claim_name) not in self.claims:
                yield f"the recipe needs the data of {party.name}; add --claim {claim}=FOLDER"
        for index, participant in enumerate(spec.participants):
            if participant.site and spec.roster is not None:
                where = f"participants[{index}].site"
                yield f"{where}: only {participant.site} can sign its updates; add --listen"
            if participant.identity and participant.identity.secret_name not in self.secrets:
                secret = participant.identity.secret_name
                where = f"participants[{index}].identity.secretName"
                yield f"{where}: {secret} is not on this machine; add --secret {secret}=FOLDER"
        for name, trainer in _trainers(spec):
            for variable in trainer.env or []:
                missing = variable.value_from is not None and variable.name not in os.environ
                if missing and not _is_optional(variable):
                    yield (
                        f"{name}.env: {variable.name} comes from a Secret or ConfigMap, which "
                        f"is not available locally; set {variable.name} in your shell"
                    )

    def find_warnings(self, spec: TrainingSpec) -> Iterator[str]:
        """Notes about fields of the spec that have no effect on this machine."""
        ignored = {name for _, trainer in _trainers(spec) for name in _list_ignored(spec, trainer)}
        if spec.aggregation.resources is not None:
            ignored.add("aggregation.resources")
        if spec.aggregation.image not in (None, NO_IMAGE):
            ignored.add("aggregation.image")
        if ignored:
            names = ", ".join(sorted(ignored))
            yield f"ignoring fields that only apply on a cluster: {names}"
        claims = {party.data.claim_name for party in spec.parties if party.data}
        if missing := sorted(claims - set(self.claims)):
            options = " ".join(f"--claim {claim}=FOLDER" for claim in missing)
            yield (
                "some data claims have no local directory; if your script calls data_dir(), add "
                f"{options}"
            )
        if unused := sorted(self.claims.keys() - _list_claim_names(spec.to_dict())):
            yield f"the training has no claim {', '.join(unused)}; check the names after --claim"
        yield from scratch.find_warnings(self.folder, spec, self.claims)

    def _base_model_env(self, workload: Workload) -> dict[str, str]:
        """The variables that tell a script where its base model is, and where it came from."""
        copy, fetched = workload.base, workload.training.status.base
        if fetched is not None and (workload.trainer is not None or workload.fetched is not None):
            owner = None if copy is None else workload.key.participant
            return {
                contract.BASE_ENV: str(self.base or self.folder.base(owner)),
                contract.BASE_NAME_ENV: fetched.hub,
                contract.BASE_REVISION_ENV: fetched.commit,
            }
        if copy is None:
            return {}
        return {contract.BASE_ENV: str(self.claims[copy.claim_name] / (copy.path or ""))}

    def _set_data_env(self, workload: Workload, environment: dict[str, str]) -> None:
        """Replace the mount path of the workload's data claim by its folder on this machine."""
        if workload.initializes_recipe:
            environment.pop(contract.DATA_ENV, None)  # the shell's
        if workload.data is None or workload.trainer is None:
            return
        folder = self.claims.get(workload.data.claim_name)
        sets_data = any(one.name == contract.DATA_ENV for one in workload.trainer.env or [])
        if folder is not None:
            folder /= workload.data.folder
            environment[contract.DATA_CLAIM_ENV] = str(folder)
            if not sets_data:
                environment[contract.DATA_ENV] = str(folder)  # in place of the shell's
        elif sets_data:
            del environment[contract.DATA_CLAIM_ENV]
        else:
            environment[contract.DATA_CLAIM_ENV] = ""

    def _localize_task(self, workload: Workload) -> contract.Task:
        """The workload's task, with an imported checkpoint's path mapped to this machine."""
        task, model = workload.task, workload.training.spec.model
        if not isinstance(task, contract.ImportTask) or model.claim_name is None:
            return task
        return replace(task, source=str(self.claims[model.claim_name] / (model.path or "")))


def grace_period(workload: Workload) -> float:
    """Seconds from SIGTERM to SIGKILL for the workload's processes."""
    given = workload.trainer.termination_grace_period_seconds if workload.trainer else None
    return float(given or GRACE_SECONDS)


def may_train(workload: Workload) -> bool:
    """Whether the workload may have a round to save. A resident script gets tasks of any role."""
    traits = workload.key.role.traits
    trains = traits.trains or (workload.resident and traits.runs_script)
    return trains and workload.trial_seconds is None


def shutdown_period(workload: Workload) -> float:
    """Like `grace_period`, but for when the agent or `fedtrain run` itself is stopped."""
    grace = grace_period(workload)
    return max(grace, SHUTDOWN_SECONDS) if may_train(workload) else grace


def inherited_env() -> dict[str, str]:
    """Our own environment, minus the variables that fedtrain sets for each workload."""
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(contract.RESERVED_ENV_PREFIXES) and name not in contract.RESERVED_ENV
    }
    # Lets scripts find this Python's torchrun even if its venv is not activated.
    bin_dir = os.path.dirname(sys.executable)
    environment["PATH"] = os.pathsep.join([bin_dir, environment.get("PATH", os.defpath)])
    # Scripts run in another folder, so relative paths in PYTHONPATH have to become absolute.
    if "PYTHONPATH" in environment:
        paths = environment["PYTHONPATH"].split(os.pathsep)
        environment["PYTHONPATH"] = os.pathsep.join(os.path.abspath(path) for path in paths)
    return environment


def free_port() -> int:
    """A free TCP port for a server that starts later, such as torchrun. It is below 32768, because
    the kernel hands out higher ports to outgoing connections."""
    for port in (secrets.choice(_PORTS) for _ in _PORTS):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise OSError(f"the ports from {_PORTS.start} to {_PORTS.stop - 1} are in use")


def _describe_missing_libraries() -> str | None:
    """What this Python lacks for a recipe, unless another environment's torchrun will run it."""
    torchrun = shutil.which("torchrun", path=inherited_env()["PATH"])
    if torchrun is not None and Path(torchrun).parent != Path(sys.executable).parent:
        return None
    return installation.describe_missing("spec.recipe", *installation.RECIPE_MODULES)


def _rendezvous_env() -> dict[str, str]:
    return {
        "PET_MASTER_ADDR": "127.0.0.1",
        "PET_MASTER_PORT": str(free_port()),
        # Otherwise gloo picks the interface that the hostname resolves to.
        "GLOO_SOCKET_IFNAME": os.environ.get("GLOO_SOCKET_IFNAME", LOOPBACK),
    }


def _list_ignored(spec: TrainingSpec, trainer: TrainerFields) -> Iterator[str]:
    has_accelerators = count_accelerators(trainer) > 0  # they set the ranks and GPUs
    uses_cores = spec.recipe is not None and spec.budget is None and not has_accelerators
    for name, value in trainer.to_dict().items():
        if name == "resources" and (has_accelerators or uses_cores):
            named = {
                resource for part in ("limits", "requests") for resource in value.get(part, ())
            }
            unused = named & {"cpu", "memory", "ephemeral-storage"}
            if uses_cores:
                unused.discard("cpu")
            yield from (f"{resource} in trainer.resources" for resource in unused)
        elif name not in _SUPPORTED_FIELDS and value != NO_IMAGE:
            yield f"trainer.{name}"


def _literal_env(trainer: TrainerFields) -> dict[str, str]:
    """Variables with literal values; those from Secrets or ConfigMaps come from the shell."""
    given = trainer.env or []
    return {variable.name: variable.value or "" for variable in given if not variable.value_from}


def _is_optional(variable: EnvVar) -> bool:
    source = variable.value_from
    references = (source.secret_key_ref, source.config_map_key_ref) if source else ()
    return any(reference is not None and reference.optional for reference in references)


def _model_claims(spec: TrainingSpec) -> Iterator[tuple[str, str]]:
    """(field, claim) of each model that a training reads from a claim."""
    if spec.model.imported_claim is not None:
        yield "model.claimName", spec.model.imported_claim
    shared = spec.model.base.claim_name if spec.model.base else None
    copies = [*map(spec.base_for, spec.parties), spec.output_base]
    if shared is not None and any(copy and copy.claim_name == shared for copy in copies):
        yield "model.base.claimName", shared
    for index, participant in enumerate(spec.participants):
        if participant.base is not None:
            yield f"participants[{index}].base.claimName", participant.base.claim_name


def _trainers(spec: TrainingSpec) -> Iterator[tuple[str, TrainerFields]]:
    yield "trainer", spec.trainer
    for index, participant in enumerate(spec.participants):
        if participant.trainer is not None:
            yield f"participants[{index}].trainer", participant.trainer
    if spec.evaluator is not None and spec.evaluator.trainer is not None:
        yield "evaluation.evaluator.trainer", spec.evaluator.trainer


def _list_claim_names(value: object) -> set[str]:
    """Every claimName in a spec, at any depth."""
    if isinstance(value, dict):
        own = {str(value["claimName"])} if "claimName" in value else set()
        return own | _list_claim_names(list(value.values()))
    return set().union(*map(_list_claim_names, value)) if isinstance(value, list) else set()
