"""Recognises the shape of a file's records by the names of its columns."""

import unicodedata
from collections.abc import Callable, Mapping, Sequence

from fedtrain.errors import DataError
from fedtrain.recipes.data.decoding import decode_value
from fedtrain.recipes.data.record_types import Location

Shape = tuple[Sequence[str], Sequence[str]]
"""The roles of the columns that a record needs, and of those that it may have."""


def normalize_name(name: str) -> str:
    """Return a column's name without the differences of case, spacing and Unicode form."""
    return " ".join(fold_text(decode_value(name)).replace("_", " ").replace("-", " ").split())


def fold_text(text: str) -> str:
    """Return a text without the differences of case, white space and Unicode form."""
    plain = unicodedata.normalize("NFKC", text).replace("\ufeff", "").replace("\u200b", "")
    return " ".join(plain.casefold().split())


class Columns:
    """Finds the columns that `recipe.data.columns` names, or else those of a known shape."""

    def __init__(
        self,
        mapping: Mapping[str, str],
        shapes: Sequence[Shape],
        flatten: Callable[[dict[str, object]], dict[str, object]] = dict,
    ) -> None:
        self.flatten = flatten  # see `Encoder.flatten`
        self._mapping = mapping
        named = set(mapping) - {"patient"}
        self._shapes = [shape for shape in shapes if named <= set(shape[0])]

    def name(self, role: str) -> str:
        return self._mapping.get(role, role)

    def match(self, names: Sequence[str]) -> dict[str, str] | None:
        """Return the folded name for each role of the shape that `names` have, or None."""
        present = {normalize_name(name) for name in names}
        for required, optional in self._shapes:
            needed = (*required, "patient") if "patient" in self._mapping else required
            found = {role: normalize_name(self.name(role)) for role in needed}
            if present.issuperset(found.values()):
                # Whoever names the columns gets only those, since a column `system` in a
                # hospital's table is more likely about organs than about prompts.
                extra = [] if set(required) & set(self._mapping) else list(optional)
                if "patient" in present:
                    extra.append("patient")
                return {role: role for role in extra if role not in found.values()} | found
        return None

    def count_required(self, names: Sequence[str]) -> int:
        """Return how many columns the shape needs that `names` have, or 0 if they have none."""
        roles = set(self.match(names) or ())
        return next((len(needed) for needed, _ in self._shapes if roles.issuperset(needed)), 0)

    def locate(self, names: Sequence[str], location: Location) -> dict[str, int]:
        """Return the position in the header `names` for each role.

        Raises:
            DataError: A column is missing, or there are two of its name.
        """
        roles = self.match(names)
        if roles is None:
            raise self.missing_error(location)
        folded = [normalize_name(name) for name in names]
        for role, name in roles.items():
            if folded.count(name) > 1:
                raise DataError(
                    "DataUnreadable",
                    f"{location}: two columns are named {self.name(role)}; rename one",
                )
        return {role: folded.index(name) for role, name in roles.items() if name in folded}

    def describe(self) -> str:
        """Return the names of the columns that a record needs."""
        wanted = ", or ".join(" and ".join(map(self.name, shape[0])) for shape in self._shapes)
        if "patient" in self._mapping:
            wanted += f", together with {self.name('patient')}"
        return f"columns named {wanted}"

    def missing_error(self, location: Location) -> DataError:
        # The names that the file does have stay out, because without a header they are values.
        remedy = "map yours in recipe.data.columns"
        if "patient" in self._mapping:
            remedy = (
                "at a site, the owner names the last one with --person-column; otherwise, map "
                "yours in recipe.data.columns"
            )
        return DataError("ColumnMissing", f"{location}: expected {self.describe()}; {remedy}")
