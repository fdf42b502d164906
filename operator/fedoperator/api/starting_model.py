"""What a coordinator tells the data owners about the model that a training starts from."""

from typing import Annotated, Literal

from pydantic import Field

from fedoperator.api.base import Name, StatusModel
from fedoperator.api.consent_permissions import Uid
from fedoperator.api.site import MAX_MEMBERS


class StartingModel(StatusModel):
    """The model that the training starts from. A site has only the coordinator's word for it."""

    source: Literal["Script", "Training", "Files"]
    """Script: the script or the recipe builds it. Training: it is the model of an earlier training.
    Files: the coordinator imports it."""

    name: Name | None = None
    """Name of the earlier training."""

    uid: Uid | None = None
    """UID of the earlier training."""

    round: Annotated[int, Field(ge=0, le=10**9)] | None = None
    """The round of the earlier training that made the model."""

    has_newcomers: bool | None = None
    """Whether some participants were not in the earlier training, or at another site."""

    newcomers: Annotated[list[Name], Field(max_length=MAX_MEMBERS)] | None = None
    """Their names, if the coordinator names the participants."""
