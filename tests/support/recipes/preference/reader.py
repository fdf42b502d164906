from dataclasses import dataclass

from fedtrain.recipes.data.reader import Reader
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.settings import Settings

ROLES = ("prompt", "chosen", "rejected")


@dataclass(frozen=True, slots=True, kw_only=True)
class PreferenceSettings(Settings):
    recipe = "Preference"

    beta: float


class PairReader(Reader):
    settings_class = PreferenceSettings
    shapes = ((ROLES, ()),)

    def read(self, values, columns, unread=()):
        return [read_text(values[role], f"column {columns.name(role)}") for role in ROLES]


READER = PairReader
