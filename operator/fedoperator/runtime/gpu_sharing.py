"""Decides which of this machine's GPUs a workload gets, and whether it must wait for them.

A trainer that asks for GPUs has them to itself, and so does a recipe, unless it was given a share
of one. Any other script may or may not use one, so it shares the least busy cards without waiting.
"""

import enum
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from fedoperator.api.recipe_command import is_recipe
from fedoperator.api.trainer import TrainerFields, count_gpus, processes_per_node
from fedoperator.runtime.gpu_discovery import VISIBLE_ENV, parse_visible
from fedtrain import contract

_NO_GPU = (
    "the training asks for GPUs, but no NVIDIA GPU was found on this machine, so it runs on the "
    "CPU unless torch finds another kind, such as AMD's, which all tasks then share; check "
    f"nvidia-smi, or list the cards in {VISIBLE_ENV}"
)


class Use(enum.Enum):
    """How a workload uses the machine's GPUs."""

    NONE = "it sees no GPU"
    EXCLUSIVE = "it sees only its cards, and no other workload gets them"
    SHARED = "it sees its cards first and then all others, which a script may address by index"
    UNMANAGED = "trainer.env chooses its cards, or the machine has none"


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """What a workload needs of the machine's GPUs.

    Attributes:
        trainer: the trainer to run, which has fewer ranks if a recipe had to shrink.
        required: how many GPUs each node must be able to use, or else the script fails.
        pinned: the cards that trainer.env names.
        allowed: the cards that it may get or see, if not all.
        share, threads: as in its participant's `Choice`.
        warning: how the workload differs from what the training asks for.
        refusal: why it cannot run on this machine.
    """

    trainer: TrainerFields | None
    use: Use
    nodes: int = 1
    per_node: int = 0
    required: int = 0
    pinned: tuple[str, ...] = ()
    allowed: tuple[str, ...] | None = None
    share: float | None = None
    threads: int = 1
    warning: str = ""
    refusal: str = ""

    @property
    def count(self) -> int:
        return self.nodes * self.per_node


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """The cards of a running workload, in the order of its ranks. `owner` is its participant."""

    owner: str
    cards: tuple[str, ...] = ()
    is_exclusive: bool = False


def build_request(name: str, trainer: TrainerFields | None, available: int) -> Request:
    """What the participant `name` needs to run `trainer` on a machine with `available` GPUs."""
    if trainer is None:
        return Request(trainer=None, use=Use.NONE if available else Use.UNMANAGED)
    asked, nodes, ranks = count_gpus(trainer), trainer.nodes or 1, processes_per_node(trainer)
    if not available:
        return Request(trainer=trainer, use=Use.UNMANAGED, warning=_NO_GPU if asked else "")
    if (pinned := find_pinned(trainer)) is not None:
        required = min(asked, len(pinned))
        return Request(trainer=trainer, use=Use.UNMANAGED, pinned=pinned, required=required)
    if not trainer.command:  # a key holder's opener
        return Request(trainer=trainer, use=Use.NONE)
    if is_recipe(trainer):
        return _fit_recipe(name, trainer, available)
    if nodes * asked > available:
        refusal = (
            f"{name} asks for {nodes * asked} GPUs, but this machine has {available}; lower "
            f"trainer.resources.limits or trainer.nodes, or set {VISIBLE_ENV}= to use the CPU"
        )
        return Request(trainer=trainer, use=Use.NONE, refusal=refusal)
    if asked:
        return Request(
            trainer=trainer, use=Use.EXCLUSIVE, nodes=nodes, per_node=asked, required=asked
        )
    if nodes * ranks > available:
        # NCCL refuses two ranks on one card, and fewer ranks might change what a script computes.
        warning = (
            f"{name} has more ranks ({nodes * ranks}) than this machine has GPUs ({available}), so "
            "it runs on the CPU; to use GPUs, lower trainer.nodes or trainer.processesPerNode"
        )
        return Request(trainer=trainer, use=Use.NONE, warning=warning)
    return Request(trainer=trainer, use=Use.SHARED, nodes=nodes, per_node=ranks)


def find_pinned(trainer: TrainerFields) -> tuple[str, ...] | None:
    """The cards that trainer.env names, or None if it does not set the variable."""
    for variable in trainer.env or ():
        if variable.name == VISIBLE_ENV and variable.value_from is None:
            return parse_visible(variable.value or "")
    return None


def _fit_recipe(name: str, trainer: TrainerFields, available: int) -> Request:
    """One card for each rank. A recipe's steps do not depend on the number of ranks, so it gets
    fewer if the cards are too few."""
    nodes, ranks, warning = trainer.nodes or 1, processes_per_node(trainer), ""
    if nodes * ranks > available:
        warning = (
            f"{name} has more ranks ({nodes * ranks}) than this machine has GPUs ({available}), so "
            "its recipe runs with one rank per GPU and the same batch size"
        )
        nodes, ranks = 1, available
        trainer = trainer.replace(nodes=nodes, processes_per_node=ranks)
    return Request(
        trainer=trainer,
        use=Use.EXCLUSIVE,
        nodes=nodes,
        per_node=ranks,
        # Without a request, a torch that cannot use the cards still trains on the CPU.
        required=ranks if count_gpus(trainer) else 0,
        warning=warning,
    )


def choose_cards(
    request: Request, owner: str, gpus: Sequence[str], held: Collection[Grant]
) -> Grant | None:
    """The cards for a workload of `owner`, or None if it must wait for one of `held` to end. Not
    even a shared card goes to the same owner twice, as for an evaluation beside its training."""
    if not request.count:
        return Grant(owner=owner, cards=request.pinned)
    is_exclusive = request.use is Use.EXCLUSIVE
    taken = {
        card
        for grant in held
        if is_exclusive or grant.is_exclusive or grant.owner == owner
        for card in grant.cards
    }
    load = Counter(card for grant in held for card in grant.cards)
    allowed = request.allowed or gpus
    free = sorted((card for card in allowed if card not in taken), key=lambda card: load[card])
    if len(free) < request.count:
        return None
    return Grant(owner=owner, cards=tuple(free[: request.count]), is_exclusive=is_exclusive)


def build_environment(
    request: Request, grant: Grant, gpus: Sequence[str], node: int
) -> dict[str, str]:
    """The variables that show one node of a workload its GPUs and threads."""
    variables = {contract.GPUS_ENV: str(request.required)} if request.required else {}
    if request.threads > 1:
        variables[contract.THREADS_ENV] = str(request.threads)
    if request.share is not None:
        variables[contract.GPU_SHARE_ENV] = str(request.share)
    if request.use is Use.UNMANAGED:
        return variables
    own = grant.cards[node * request.per_node : (node + 1) * request.per_node]
    allowed = request.allowed or gpus
    others = [card for card in allowed if card not in own] if request.use is Use.SHARED else []
    return variables | {VISIBLE_ENV: ",".join([*own, *others])}


def must_take_turns(requests: Collection[Request], gpus: Sequence[str]) -> bool:
    """Whether resident processes may not all get their GPUs at once, in some order of starting. As
    they keep them while idle, the others would wait forever."""
    if not any(request.use is Use.EXCLUSIVE for request in requests):
        return False
    for cards in {frozenset(request.allowed or gpus) for request in requests if request.count}:
        rivals = (other for other in requests if cards.intersection(other.allowed or gpus))
        if sum(other.count + len(other.pinned) for other in rivals) > len(cards):
            return True
    return False
