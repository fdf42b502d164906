"""The roles of a training's Jobs, and the traits from which all code decides how to treat one."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass

from fedtrain.contract import paths


class Role(enum.StrEnum):
    """The kind of work that a Job of a training does."""

    PREPARE = "prepare"
    FETCH = "fetch"
    INIT = "init"
    TRAIN = "train"
    GATHER = "gather"
    OPEN = "open"
    AGGREGATE = "aggregate"
    EVALUATE = "evaluate"
    PERSONALIZE = "personalize"
    ALONE = "alone"
    SCORE = "score"
    OUTPUT = "output"

    @property
    def traits(self) -> RoleTraits:
        return ROLE_TRAITS[self]


class Product(enum.Enum):
    """What a role publishes."""

    FILES = "folders, the base model, or an export"
    MODEL = "a global model or a sum of updates, with a manifest"
    UPDATE = "a file as large as the model, with a receipt"
    METRICS = "no tensors, only metrics"


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleTraits:
    """What a role does. With the defaults, a data owner's privacy limit holds it back.

    Attributes:
        label: what its output folder's name has before the attempt, if it is a participant's.
        at_participant: whether a participant does it, so that it may run at a site.
        runs_script: whether it runs the training's script.
        trains: whether that script runs the body of its `rounds` loop, and must submit.
        reads_people: whether it works on people's records, so that the ledger accounts for it. A
            script's Init can read them too, which the request for consent says.
        within_budget: whether a task's privacy budget bounds all that its output reveals.
        has_scratch: whether it mounts the participant's scratch volume.
        may_be_resident: whether a resident pod may do it, unless the task `is_local_only`.
        aggregates: whether it combines the participants' updates.
        holds_round: whether the whole round waits for it, so that it is retried without limit.
    """

    product: Product
    label: str = ""
    at_participant: bool = True
    runs_script: bool = True
    trains: bool = False
    reads_people: bool = True
    within_budget: bool = False
    has_scratch: bool = True
    may_be_resident: bool = False
    aggregates: bool = False
    holds_round: bool = False


def _coordinate(product: Product, *, holds_round: bool = True, **traits: bool) -> RoleTraits:
    """The traits of a role that runs fedtrain's own code at the coordinator."""
    return RoleTraits(
        product=product,
        label="",
        at_participant=False,
        runs_script=False,
        reads_people=False,
        has_scratch=False,
        holds_round=holds_round,
        **traits,
    )


ROLE_TRAITS: Mapping[Role, RoleTraits] = {
    Role.PREPARE: _coordinate(Product.FILES, may_be_resident=True),
    Role.FETCH: _coordinate(Product.FILES),
    Role.INIT: RoleTraits(
        product=Product.MODEL, reads_people=False, has_scratch=False, holds_round=True
    ),
    Role.TRAIN: RoleTraits(
        product=Product.UPDATE, trains=True, within_budget=True, may_be_resident=True
    ),
    Role.GATHER: _coordinate(Product.MODEL, aggregates=True),
    Role.OPEN: RoleTraits(
        product=Product.UPDATE,
        label=paths.OPENING_LABEL,
        runs_script=False,
        reads_people=False,
        may_be_resident=True,
    ),
    Role.AGGREGATE: _coordinate(Product.MODEL, aggregates=True),
    Role.EVALUATE: RoleTraits(
        product=Product.METRICS,
        label=paths.EVALUATION_LABEL,
        within_budget=True,
        may_be_resident=True,
    ),
    Role.PERSONALIZE: RoleTraits(
        product=Product.METRICS,
        label=paths.PERSONALIZATION_LABEL,
        trains=True,
        within_budget=True,
        may_be_resident=True,
    ),
    Role.ALONE: RoleTraits(
        product=Product.METRICS, label=paths.ALONE_LABEL, trains=True, within_budget=True
    ),
    Role.SCORE: _coordinate(Product.METRICS, holds_round=False),
    Role.OUTPUT: _coordinate(Product.FILES),
}
assert ROLE_TRAITS.keys() == set(Role), "every role needs a row in ROLE_TRAITS"


def output_folder(role: Role, participant: str, round_number: int, attempt: int) -> str:
    """The folder in which a participant publishes the result of an attempt."""
    if role.traits.product is Product.MODEL:
        return paths.global_folder(round_number, attempt)
    return f"updates/{participant}/{round_number}/{role.traits.label}{attempt}"
