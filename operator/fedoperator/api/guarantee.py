"""What weakens a training's sealing or its epsilon, as the status and the sites know it."""

from typing import Annotated

from pydantic import Field

from fedoperator.api.base import MessageText, Name, ShortText, StatusModel


class Exposure(StatusModel):
    """Facts that weaken secure aggregation or epsilon. A site has only the coordinator's word for
    them."""

    hosted: Annotated[int, Field(ge=0, le=1000)] = 0
    """With secure aggregation and sites: the number of participants without a site, whose keys and
    noise the coordinator can read."""

    hosted_holders: Annotated[list[Name], Field(max_length=3)] = []
    """The key holders without a site."""

    earlier_without_noise: bool = False
    """Whether an earlier training of the initial model had no differential privacy."""

    def merge(self, other: Exposure | None) -> Exposure:
        """The worse of both, because nobody forgets a key when its participant moves to a site."""
        other = other or Exposure()
        return Exposure(
            hosted=max(self.hosted, other.hosted),
            hosted_holders=sorted({*self.hosted_holders, *other.hosted_holders})[:3],
            earlier_without_noise=self.earlier_without_noise or other.earlier_without_noise,
        )


class GuaranteeStatus(StatusModel):
    """Which epsilon holds if that of the budget does not, and the facts from which that follows."""

    caveat: ShortText | None = None
    """What holds instead of the budget, like `4.67 against the coordinator`. It is absent if
    nothing is known to weaken the budget."""

    epsilon: float | None = None
    """With `caveat`: the epsilon that holds after all rounds. It is absent if none does."""

    message: MessageText | None = None
    """Human-readable explanation of `caveat`."""

    exposure: Exposure = Exposure()

    minimum: int | None = None
    """With shared noise: the roster's minimum, once a participant without a site reports it."""

    colluders: int | None = None
    """With `minimum`: the most colluding participants that the roster allows."""
