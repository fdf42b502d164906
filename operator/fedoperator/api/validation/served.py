"""Which trainings the hub can serve: none with sites, or with several nodes for a participant,
whose ranks write one file together."""

from fedoperator.api.base import Rule
from fedoperator.api.exchange import Access
from fedoperator.api.training import TrainingSpec

NEEDS_MOUNT = (
    "Served works neither with sites nor with several trainer.nodes; use one node for each "
    "participant, or a new training with access: Mounted"
)


def can_serve(spec: TrainingSpec) -> bool:
    trainers = spec.trainers_by_path.values()
    return not spec.has_sites and all((one.nodes or 1) == 1 for one in trainers)


def choose_access(spec: TrainingSpec) -> Access:
    """spec.exchange.access of a new training. A manifest that says where its volume comes from is
    written for mounting that, and without scratch, every pod would copy the base model again."""
    exchange = spec.exchange
    if exchange.access is not None:
        return exchange.access
    names_storage = exchange.claim_name or exchange.storage_class_name or exchange.access_modes
    has_room = spec.model.base is None or spec.all_have_scratch
    return "Served" if can_serve(spec) and has_room and not names_storage else "Mounted"


def cel_can_serve(spec: str) -> str:
    """`can_serve` as a CEL expression."""
    trainers = (f"{spec}.trainer", f"{spec}.?evaluation.?evaluator.?trainer")
    single = " && ".join(f"{trainer}.?nodes.orValue(1) == 1" for trainer in trainers)
    members = f"{spec}.participants.all(p, !has(p.site) && p.?trainer.?nodes.orValue(1) == 1)"
    return f"({single} && {members})"


RULE = Rule(
    field="exchange.access",
    cel=f"self.exchange.?access.orValue('') != 'Served' || {cel_can_serve('self')}",
    check=lambda spec: not spec.exchange.is_served or can_serve(spec),
    message=NEEDS_MOUNT,
)
