"""Chooses the tensors that are exchanged, by the patterns `spec.exchange.include` and `exclude`.

The others stay with each participant. FedPer keeps the last layers local (Arivazhagan et al. 2019,
"Federated learning with personalization layers"), and FedBN the batch norms (Li et al. 2021,
"FedBN: federated learning on non-IID features via local batch normalization").
"""

from collections.abc import Collection, Mapping, Sequence
from fnmatch import fnmatchcase

from fedtrain.errors import ContractError
from fedtrain.files.schema import Schema, is_exchanged
from fedtrain.models.weights import Weights, WrappedWeights
from fedtrain.optim.proximal import Proximal


def split_weights(
    weights: Weights, include: Sequence[str], exclude: Sequence[str]
) -> tuple[Weights, tuple[str, ...]]:
    """Split a model into exchanged tensors and the names of the participant's own layers.

    Raises ContractError if a pattern matches nothing (PatternUnmatched), if nothing would be
    exchanged (NothingExchanged), or if the patterns choose only one name of a tied tensor
    (TiedAcrossBorder).
    """
    if not include and not exclude:
        return weights, ()
    names = weights.names()
    for field, patterns in (("include", include), ("exclude", exclude)):
        for pattern in patterns:
            if not any(fnmatchcase(name, pattern) for name in (*names, *weights.skipped_buffers)):
                raise ContractError(
                    "PatternUnmatched",
                    f"spec.exchange.{field}: {pattern!r} matches no tensor of the model (its first "
                    f"is {min(names, default='')!r}); correct or remove the pattern",
                )
    verdicts = {name: is_exchanged(name, include, exclude) for name in names}
    for name, owner in names.items():
        if verdicts[name] is not verdicts[owner]:
            raise ContractError(
                "TiedAcrossBorder",
                f"spec.exchange: {name!r} and {owner!r} are one tied tensor, but only one of the "
                "names is exchanged; write patterns that match both or neither",
            )
    owners = frozenset(spec.name for spec in weights.schema.tensors if verdicts[spec.name])
    if not owners:
        message = "spec.exchange leaves out every tensor of the model; exchange some of them"
        raise ContractError("NothingExchanged", message)
    excluded = tuple(spec.name for spec in weights.schema.tensors if spec.name not in owners)
    return ExchangedWeights(weights, owners), excluded


class ExchangedWeights(WrappedWeights):
    """Hides a model's local layers from all code that reads or writes the exchange volume."""

    def __init__(self, whole: Weights, names: frozenset[str]) -> None:
        super().__init__(whole)
        self._names = names
        self.schema = Schema.from_specs(spec for spec in whole.schema.tensors if spec.name in names)

    def names(self) -> Mapping[str, str]:
        return {name: owner for name, owner in super().names().items() if owner in self._names}

    def proximal(
        self, mu: float, names: Collection[str] | None = None, around: Weights | None = None
    ) -> Proximal:
        """FedProx's term for the exchanged tensors; other tensors have no global value."""
        exchanged = self._names if names is None else self._names.intersection(names)
        return super().proximal(mu, exchanged, around)
