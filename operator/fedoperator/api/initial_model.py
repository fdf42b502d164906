"""The settings for where the first global model comes from."""

import re
from typing import Annotated

from pydantic import Field

from fedoperator.api.adapters import USE_FROM, BaseModel
from fedoperator.api.base import Model, Rule
from fedoperator.api.field_types import ObjectName, RelativePath
from fedtrain.contract import GLOBAL_FOLDER_PATTERN


class Init(Model):
    """Start from the weights that the training script builds at the first participant. If that is
    at a site which does not deliver them, and the quorum can do without it, the next is asked."""


EarlierName = Annotated[
    str,
    Field(
        pattern=r"^([a-z]([-a-z0-9]*[a-z0-9])?(@[0-9]{1,9})?|[^\x00-\x1f]*/[^\x00-\x1f]*)$",
        max_length=1024,
        title="name of a training, or path with a slash",
        json_schema_extra={"example": "first"},
    ),
]


def split_round(earlier: str) -> tuple[str, int | None]:
    """The training and the round in a value of model.from, such as `first@15`."""
    found = re.fullmatch(r"(.+)@([0-9]{1,9})", earlier)
    return (found[1], int(found[2])) if found else (earlier, None)


class InitialModel(Model):
    """Source of the initial model: the script, an earlier training, or safetensors files."""

    rules = (
        Rule(
            cel="has(self.claimName) == has(self.path)",
            check=lambda model: (model.claim_name is None) == (model.path is None),
            message=f"claimName and path must be set together; {USE_FROM}",
        ),
        Rule(
            cel=(
                "has(self.claimName) ? !has(self.init) : "
                "has(self.init) || has(self.base) || has(self.from)"
            ),
            check=lambda model: (
                model.init is None
                if model.claim_name is not None
                else model.init is not None or model.base is not None or model.earlier is not None
            ),
            message="set either init, or from, or claimName and path",
        ),
    )

    init: Init | None = None
    earlier: EarlierName | None = Field(default=None, alias="from")
    """Name of an earlier training in this namespace. Its final model is the initial model, whatever
    init, claimName and path say. For the model of another round that it has kept, write first@15.
    `fedtrain run` looks in the folders next to --out, and also takes the path of an --out folder,
    such as ./first."""

    claim_name: ObjectName | None = None
    """PersistentVolumeClaim with the initial model, in the training's namespace."""

    path: RelativePath | None = None
    """Path of the initial model on the claim: a safetensors file, the index file of a sharded
    checkpoint, or a folder with either. The folder `global` of another training on its exchange
    volume stands for that training's last model."""

    base: BaseModel | None = None
    """The pretrained model that all participants load. By itself, it implies init."""

    @property
    def earlier_name(self) -> str | None:
        return None if self.earlier is None else split_round(self.earlier)[0]

    @property
    def earlier_round(self) -> int | None:
        return None if self.earlier is None else split_round(self.earlier)[1]

    @property
    def earlier_title(self) -> str:
        """Which model of the earlier training this one continues, in words."""
        return "the final model" if self.earlier_round is None else "the chosen model"

    @property
    def imported_claim(self) -> str | None:
        """The claim with the checkpoint to import, if there is one."""
        return self.claim_name if self.earlier is None else None

    @property
    def is_checkpoint(self) -> bool:
        """Whether it is imported from bare tensors, which say nothing of adapters or a base."""
        is_training = re.search(GLOBAL_FOLDER_PATTERN, self.path or "") is not None
        return self.imported_claim is not None and not is_training

    @property
    def is_given(self) -> bool:
        """Whether the initial model exists already, so that no script builds it."""
        return self.earlier is not None or self.claim_name is not None

    @property
    def hub(self) -> str | None:
        """The base model's name on the Hugging Face Hub, if it comes from there."""
        return self.base.hub if self.base else None
