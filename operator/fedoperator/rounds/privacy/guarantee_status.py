"""Builds status.guarantee. The operator reads neither rosters nor models, so it learns the roster's
terms from the participants that it hosts, and a model's history from the task that copies it."""

from collections.abc import Collection, Iterator

from fedoperator.api.guarantee import Exposure, GuaranteeStatus
from fedoperator.api.round import FederatedRound
from fedoperator.rounds.attempts.result_parsing import parse_count
from fedoperator.rounds.context import Context
from fedoperator.verdicts import guarantee
from fedtrain.contract import WITHOUT_NOISE_KEY, Role


def build(context: Context, rounds: Collection[FederatedRound]) -> GuaranteeStatus | None:
    """The new value, or None if it would say nothing."""
    spec, status = context.spec, context.training.status
    known = status.guarantee or GuaranteeStatus()
    if spec.shares_noise and known.colluders is None:
        minimum, colluders = next(_list_roster_terms(context, rounds), (None, None))
        known = known.replace(minimum=minimum, colluders=colluders)
    copies = (context.find_result(Role.INIT, 0, r.status.init) for r in rounds if r.status.init)
    copied = Exposure(earlier_without_noise=any(one.get(WITHOUT_NOISE_KEY) for one in copies))
    known = known.replace(exposure=known.exposure.merge(copied))
    known = guarantee.summarize(spec, status.replace(guarantee=known))
    return None if known == GuaranteeStatus() else known


def _list_roster_terms(
    context: Context, rounds: Collection[FederatedRound]
) -> Iterator[tuple[int, int]]:
    """The minimum and the colluders in each result of a hosted participant."""
    for rnd in rounds:
        for task in rnd.status.participants:
            if context.spec.site_for(task.name) is not None:
                continue
            result = context.find_result(Role.TRAIN, rnd.spec.round, task)
            minimum, colluders = (parse_count(result.get(key)) for key in ("minimum", "colluders"))
            if minimum and colluders and colluders < minimum <= len(context.spec.participants):
                yield minimum, colluders
