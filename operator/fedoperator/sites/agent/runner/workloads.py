"""Builds the `Workload` for a task from the coordinator's offer and the consent's spec.give."""

from dataclasses import dataclass, replace
from pathlib import Path

from fedoperator.api.adapters import BaseCopy
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.security import Security
from fedoperator.api.status import FetchedModel, TrainingStatus
from fedoperator.api.trainer import EnvVar, TrainerFields
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.protocol.offers import Offer
from fedoperator.resources import pod_settings
from fedoperator.rounds.jobs.building import restrict_workload
from fedoperator.rounds.workloads import Workload
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import NAMESPACE
from fedoperator.sites.agent import own_resources
from fedoperator.sites.agent.chart_settings import ChartSettings
from fedoperator.sites.agent.ledger import copies
from fedoperator.sites.records import base_cache
from fedoperator.sites.records.consent import recipe_command
from fedoperator.sites.records.storage import CLAIM
from fedtrain.contract import CONFIRM_UNIT_ENV

SERVICE = "fedtrain-site-pods"
"""The Service, created by the chart, that gives a site's pods their DNS names."""

_BASE_CLAIM = "base"
"""Without Kubernetes, this made-up claim stands for the folder of the base model."""

IDENTITY_SECRET = "identity"  # noqa: S105 (the name of a Secret)
"""Without Kubernetes, this made-up Secret stands for the folder with the site's identity."""

RESIDENT_SUFFIX = "-resident"
"""Resident processes outlive their first task, so they are listed under its id with this suffix."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Residence:
    """The hub's address, and the folder of `resident_folders`, for processes that stay."""

    hub: tuple[str, int]
    ledger: str | None

    def apply_to[W: Workload](self, workload: W, offer: Offer, given: SiteSettings) -> W:
        ledger = self.ledger and str(copies.copy_path(offer, given, self.ledger))
        return replace(workload, resident=True, ledger=ledger)


class ProcessWorkload(Workload):
    """A task that runs as processes of this machine. Its name is the id of its offer, because a
    site may work for several trainings of the same name."""

    __slots__ = ()

    @property
    def name(self) -> str:
        return f"{self.training.uid}.{super().name}{RESIDENT_SUFFIX if self.resident else ''}"


class PodWorkload(Workload):
    """A task that runs as a Job, with its models and updates on the agent's PVC."""

    __slots__ = ()

    @property
    def folder(self) -> str:
        return f"exchange/{super().folder}"

    @property
    def base_path(self) -> str:
        assert self.fetched is not None
        return base_cache.subpath(self.fetched.digest)

    @property
    def service(self) -> str:
        return SERVICE


def build_process_workload(offer: Offer, given: SiteSettings) -> ProcessWorkload:
    workload = replace(
        _build_workload(ProcessWorkload, offer, given, NAMESPACE, Security()),
        base=None if given.base_folder is None else BaseCopy(claim_name=_BASE_CLAIM),
        secret=None if offer.task.roster is None else IDENTITY_SECRET,
    )
    return restrict_workload(workload)


def build_pod_workload(
    offer: Offer, given: SiteSettings, namespace: str, security: Security
) -> PodWorkload:
    is_trial = offer.trial_seconds is not None
    has_identity = not is_trial or offer.task.roster is not None
    workload = replace(
        _build_workload(PodWorkload, offer, given, namespace, security),
        data=given.data,
        scratch=None if is_trial else given.scratch,
        base=given.base,
        secret=given.identity.secret_name if given.identity and has_identity else None,
    )
    return restrict_workload(workload)


def _build_workload[W: Workload](
    kind: type[W], offer: Offer, given: SiteSettings, namespace: str, security: Security
) -> W:
    """A workload without its volumes, which differ between processes and pods."""
    # A trial keeps a ledger on its own scratch instead of a copy of the site's.
    has_copy = offer.trial_seconds is None and offer.task.role.traits.reads_people
    return kind(
        training=_stand_in_training(offer, namespace, security),
        key=offer.key,
        task=offer.task,
        trainer=_merge_trainer(offer, given),
        ledger=str(copies.copy_path(offer, given)) if has_copy else None,
        trial_seconds=offer.trial_seconds,
    )


def machine_for(offer: Offer, given: SiteSettings, machine: Machine) -> Machine:
    """A copy of `machine` with the owner's folders for a participant, and the base model."""
    claims = {} if given.base_folder is None else {_BASE_CLAIM: Path(given.base_folder)}
    scripts = machine.scripts if given.folder is None else Path(given.folder)
    base = claims.get(_BASE_CLAIM)
    if base is None and offer.base is not None:
        base = machine.folder.root / base_cache.subpath(offer.base.digest)
    return replace(machine, scripts=scripts, claims=claims, base=base)


def resolve_default_settings(namespace: str, chart: ChartSettings) -> pod_settings.PodSettings:
    """What a pod with the agent's image gets from the chart, as a task's pods would."""
    training = chart.pin_defaults(_build_blank_training(namespace, chart.security, "agent"))
    return pod_settings.resolve_settings(training, chart.defaults)


def _build_blank_training(namespace: str, security: Security, participant: str) -> Training:
    """A training with one participant and nothing else, because pods are built from one."""
    spec = {
        "rounds": 1,
        "trainer": {},
        "participants": [{"name": participant}],
        "exchange": {"claimName": CLAIM},
        "security": security,
    }
    return Training(
        name="", namespace=namespace, uid="", generation=1, spec=TrainingSpec.model_validate(spec)
    )


def _stand_in_training(offer: Offer, namespace: str, security: Security) -> Training:
    task = offer.task
    base = offer.base and FetchedModel(
        hub=offer.base.hub, commit=offer.base.commit, digest=offer.base.digest
    )
    blank = _build_blank_training(namespace, security, task.participant)
    return blank.replace(name=task.training, uid=task.uid, status=TrainingStatus(base=base))


def _merge_trainer(offer: Offer, given: SiteSettings) -> TrainerFields:
    """The trainer that the offer asks for, with the fields that the site adds or replaces."""
    replaced = given.trainer.model_fields_set - {"image_repository", "resources"}
    own = {name: getattr(given.trainer, name) for name in replaced}
    if offer.trainer.image is not None:
        own["image"] = given.trainer.locate_image(offer.trainer.image)
    owners = {*given.env, CONFIRM_UNIT_ENV}
    requested = [one for one in offer.trainer.env or [] if one.name not in owners]
    env = [EnvVar(name=name, value=value) for name, value in given.env.items()]
    trainer = recipe_command.apply_answers(offer.trainer, given)
    trainer = own_resources.apply(trainer, given.trainer.resources)
    return trainer.model_copy(update={**own, "env": [*requested, *env]})
