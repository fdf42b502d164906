"""The settings with which a data owner runs a training at their own site."""

import re
from typing import Annotated

from pydantic import Field

from fedoperator.api.adapters import BaseCopy
from fedoperator.api.base import Model, Name, Rule
from fedoperator.api.consent_permissions import Text
from fedoperator.api.fast_network import FastNetwork
from fedoperator.api.field_types import ObjectName, Quantity, cel_is_not_reserved, is_reserved_env
from fedoperator.api.participant import Data, Scratch
from fedoperator.api.pod_metadata import PodIdentity
from fedoperator.api.recipe_columns import ColumnRoles, Encoding
from fedoperator.api.recipe_columns import Text as ColumnName
from fedoperator.api.recipe_labels import LabelMap
from fedoperator.api.secagg_rules import PartyIdentity
from fedoperator.api.trainer import Labels, PullSecrets, Resources, Toleration
from fedtrain.contract import MAX_PLACEHOLDERS

_VARIABLE = "^[A-Za-z_][A-Za-z0-9_.-]*$"

_HOST = "[A-Za-z0-9]([-.A-Za-z0-9]*[A-Za-z0-9])?(:[0-9]+)?"
_PATH_PART = "[a-z0-9]([-._a-z0-9]*[a-z0-9])?"
_REPOSITORY = f"^({_HOST}/)?{_PATH_PART}(/{_PATH_PART})*$"


def _is_settable(name: str) -> bool:
    return re.fullmatch(_VARIABLE, name) is not None and not is_reserved_env(name)


class SiteTrainer(FastNetwork, PodIdentity):
    """Fields of spec.trainer that a site sets itself, instead of the training, on top of its own
    chart's trainingPods. Annotations that attach networks, resourceClaims and ipcLock need the
    chart's value site.fastNetworks."""

    rules = (
        Rule(
            cel=f"!has(self.imageRepository) || self.imageRepository.matches('{_REPOSITORY}')",
            check=lambda own: (
                own.image_repository is None
                or bool(re.fullmatch(_REPOSITORY, own.image_repository))
            ),
            message=(
                "imageRepository must be a repository without a tag or digest, such as "
                "registry.example.com/fedtrain/recipes; pods pull the digest of spec.allow.image"
            ),
        ),
    )

    image_repository: Annotated[str, Field(max_length=255)] | None = None
    """Repository with your copy of the image, without a tag or digest, because the digest is always
    that of spec.allow.image. Default: the chart's trainingPods.recipesImage if it ends in that
    digest, and otherwise the training's repository."""

    image_pull_secrets: PullSecrets | None = None
    """Secrets with credentials for the registry of the image."""

    node_selector: Labels | None = None
    """Labels that a node must have to run the pods."""

    tolerations: Annotated[list[Toleration], Field(max_length=32)] | None = None
    """Tolerations of the pods for node taints."""

    runtime_class_name: ObjectName | None = None
    """RuntimeClass of the pods."""

    priority_class_name: ObjectName | None = None
    """PriorityClass of the pods."""

    scheduler_name: ObjectName | None = None
    """Scheduler of the pods. Default: the cluster's default scheduler."""

    resources: Resources | None = None
    """Requests and limits that replace the training's for the same resources. An accelerator, such
    as a MIG slice, replaces all of the training's. The number of ranks does not change."""

    shared_memory: Quantity | None = None
    """Size of /dev/shm. Default: 64 MiB, or with several GPUs in a pod, the chart's
    trainingPods.sharedMemoryPerGpu for each."""

    def locate_image(self, allowed: str) -> str:
        """The name of an allowed image, which always has a digest, in the owner's repository."""
        _, separator, digest = allowed.rpartition("@")
        if self.image_repository is None or not separator:
            return allowed
        return f"{self.image_repository}@{digest}"


class Person(Model):
    """Who counts as one person in the data of a recipe. It replaces the training's columns.patient
    and oneRecordPerPatient, and while it is set, no other command than the recipe starts. Default:
    what the arguments in `allow` say."""

    rules = (
        Rule(
            cel="has(self.column) != (has(self.oneRecordEach) && self.oneRecordEach)",
            check=lambda person: (person.column is not None) != bool(person.one_record_each),
            message="set either column or oneRecordEach: true",
        ),
    )

    column: ColumnName | None = None
    """Column that has the same value in all records of one person."""

    one_record_each: bool | None = None
    """States that nobody has two records; in a CoNLL file, that means two sentences, except
    within one document. A column named patient is still used if there is one."""


class SiteSettings(Model):
    """What the site adds to the training's request, such as the claim with its data. The training's
    cluster never sees these fields."""

    rules = (
        Rule(
            field="env",
            cel=(
                f"!has(self.env) || self.env.all(name, name.matches('{_VARIABLE}') "
                f"&& {cel_is_not_reserved('name')})"
            ),
            check=lambda given: all(map(_is_settable, given.env)),
            message=("a variable's name is invalid, or reserved by fedtrain; use another name"),
        ),
    )

    data: Data | None = None
    """PersistentVolumeClaim with the data that the participant trains on, mounted read-only."""

    scratch: Scratch | None = None
    """PersistentVolumeClaim for files that stay at the site from round to round."""

    ledger: Name | None = None
    """Privacy ledger in which the training counts, if you keep separate ledgers for separate groups
    of people. It needs a limit, which `fedtrain privacy limit` sets. Default: the ledger named
    default, which all participants at the site share."""

    person: Person | None = None

    columns: ColumnRoles | None = None
    """Names of your columns for a recipe. They replace the training's names for the same roles, and
    those that cannot be combined with them. While this is set, no other command starts."""

    placeholders: (
        Annotated[dict[str, ColumnName], Field(max_length=2 * MAX_PLACEHOLDERS)] | None
    ) = None
    """Your names for placeholders in the templates of a recipe, such as {question: Frage}. While
    this is set, no other command starts."""

    label_map: LabelMap | None = None
    """Maps words in your data to the labels of a recipe, in addition to the training's labelMap,
    over which it takes precedence. While this is set, no other command starts."""

    file: (
        Annotated[str, Field(pattern=r"^[^/\x00-\x1f]+$", max_length=255, title="name of a file")]
        | None
    ) = None
    """The one file in your data folder that a recipe reads, in place of the training's patterns. If
    the training needs test records, some are held out. While it is set, no other command runs."""

    encoding: Encoding | None = None
    """Encoding of your text files for a recipe, such as gb18030. It replaces the training's. While
    this is set, no other command starts."""

    base: BaseCopy | None = None
    """PersistentVolumeClaim with the site's own copy of the base model. A training that has a base
    model needs it, unless the model is in `allow.base`."""

    identity: PartyIdentity | None = None

    env: Annotated[dict[str, Text], Field(max_length=128)] = {}
    """Environment variables that the site adds. They override those of the training."""

    trainer: SiteTrainer = SiteTrainer()

    folder: Annotated[str, Field(min_length=1, max_length=1024)] | None = None
    """Without Kubernetes: working directory of the command. Defaults to the agent's --scripts."""

    base_folder: Annotated[str, Field(min_length=1, max_length=1024)] | None = None
    """Without Kubernetes: folder with the site's copy of the base model, in place of `base`."""
