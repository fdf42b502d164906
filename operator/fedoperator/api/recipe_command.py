"""Reads and rewrites a command that starts one of fedtrain's recipes.

A command is a `RecipeCommand` only if each of its words is understood here, because only then is it
certain that no other word undoes an owner's answer.
"""

import glob
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Self

from fedoperator.api import recipe_labels
from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_settings import Person, SiteSettings
from fedoperator.api.recipe_columns import ColumnRoles
from fedoperator.api.trainer import TrainerFields
from fedtrain.contract import (
    EVALUATE_ONLY,
    RECIPE_OPTIONS,
    RECIPES,
    RecipeInfo,
    check_templates,
    find_recipe,
    is_placeholder_name,
    list_column_roles,
    list_placeholders,
    rename_placeholders,
)

_PROGRAMS = ("torchrun", "python", "python3")
_ONE_RECORD = "--one-record-per-patient"
_FILES, _TEST_FILES, _HOLD_OUT = _FILE_OPTIONS = ("--files", "--test-files", "--hold-out")
_OPTIONS = (*_FILE_OPTIONS, "--column")
_USUAL_HOLD_OUT = "0.2"
_FLAGS = (_ONE_RECORD, EVALUATE_ONLY, "--lora")
_PERSON = "patient="

_LABELS, _LABEL_MAP = RECIPE_OPTIONS["labels"], RECIPE_OPTIONS["labelMap"]
_ENCODING = RECIPE_OPTIONS["encoding"].name
_TEMPLATES = RECIPE_OPTIONS["templates"]


def is_recipe(trainer: TrainerFields) -> bool:
    """Whether the command names a recipe's module, with any program and arguments.

    That is enough to choose cores and GPUs. Whatever concerns consent needs `RecipeCommand.parse`.
    """
    return find_recipe(trainer.command) is not None


@dataclass(frozen=True, slots=True)
class RecipeCommand:
    """The words that start the recipe, and its options with their values, or None for a flag."""

    launcher: tuple[str, ...]
    options: tuple[tuple[str, str | None], ...]

    @classmethod
    def parse(cls, request: Permissions | TrainerFields | None) -> Self | None:
        """The request's command, or None if it may be anything else than the recipe."""
        words = [] if request is None else [*(request.command or ()), *(request.args or ())]
        launcher, rest = tuple(words[:3]), iter(words[3:])
        recipe = find_recipe(launcher)
        if recipe is None or launcher[0] not in _PROGRAMS:
            return None
        # Kubernetes expands $(NAME) in a word, and the coordinator chooses the variables.
        if any("$(" in word for word in words):
            return None
        own = RECIPES[recipe].options.values()
        flags = (*_FLAGS, *(option.name for option in own if option.kind == "flag"))
        names = (*_OPTIONS, *(option.name for option in own if option.kind != "flag"))
        options: list[tuple[str, str | None]] = []
        for word in rest:
            name, has_value, value = word.partition("=")
            if word in flags:
                options.append((word, None))
            elif name in names and (has_value or not (value := next(rest, "-")).startswith("-")):
                options.append((name, value))
            else:
                return None
        command = cls(launcher, tuple(options))
        try:
            labels = command.read_labels()
            command.read_label_map()
            check_templates(command.info, command.read_templates(), dict(command.list_columns()))
            if labels:  # the owner's map will name them
                recipe_labels.validate_labels(labels)
        except ValueError:
            return None
        return command

    @property
    def name(self) -> str:
        """The recipe's name."""
        name = find_recipe(self.launcher)
        assert name is not None, "`parse` accepts only recipes"
        return name

    @property
    def info(self) -> RecipeInfo:
        return RECIPES[self.name]

    @property
    def arguments(self) -> list[str]:
        return [name if value is None else f"{name}={value}" for name, value in self.options]

    @property
    def generates(self) -> bool:
        """Whether an evaluation generates answers."""
        return bool(self.list_values(RECIPE_OPTIONS["maxNewTokens"].name))

    @property
    def roles(self) -> list[str]:
        """The roles of the columns that this command can read."""
        reads_images = self.has_flag(RECIPE_OPTIONS["images"].name)
        roles = list_column_roles(self.info, self.read_templates())
        return [role for role in roles if role != "images" or reads_images]

    @property
    def placeholders(self) -> list[str]:
        return list_placeholders(self.read_templates())

    @property
    def has_head_start(self) -> bool:
        """Whether the recipe trains between tasks, if its processes stay."""
        return self.has_flag(RECIPE_OPTIONS["headStart"].name)

    def has_flag(self, flag: str) -> bool:
        return (flag, None) in self.options

    def list_values(self, option: str) -> list[str]:
        return [value for name, value in self.options if name == option and value is not None]

    def read_labels(self) -> list[str]:
        return list(_LABELS.read(self.list_values(_LABELS.name)))

    def read_label_map(self) -> dict[str, str]:
        return dict(_LABEL_MAP.read(self.list_values(_LABEL_MAP.name)))

    def read_templates(self) -> dict[str, str]:
        return dict(_TEMPLATES.read(self.list_values(_TEMPLATES.name)))

    def list_columns(self) -> list[tuple[str, str]]:
        """(role, name) for each column but the person's."""
        pairs = (value.partition("=")[::2] for value in self.list_values("--column"))
        return [(role, name) for role, name in pairs if role != "patient"]

    def list_map_targets(self) -> list[str]:
        """What the owner may map their words to, which is nothing for a recipe without labels."""
        labels = self.read_labels()
        return self.info.list_map_targets(labels) if labels else []

    @property
    def person(self) -> Person | None:
        """Who counts as one person by these arguments. As in the recipe, the last column wins."""
        columns = [value for value in self.list_values("--column") if value.startswith(_PERSON)]
        if columns:  # not validated, because the coordinator may write any name
            return Person.model_construct(column=columns[-1].removeprefix(_PERSON))
        return Person(one_record_each=True) if self.has_flag(_ONE_RECORD) else None

    def with_person(self, person: Person) -> Self:
        """The command with `person` in place of everything that it says about people."""
        kept = [
            (name, value)
            for name, value in self.options
            if name != _ONE_RECORD and not (name == "--column" and str(value).startswith(_PERSON))
        ]
        own = ("--column", _PERSON + person.column) if person.column else (_ONE_RECORD, None)
        return replace(self, options=(*kept, own))

    def with_columns(self, columns: ColumnRoles) -> Self:
        """The command with `columns` in place of those of the same role, or of another shape."""
        own = columns.list_pairs()
        roles = {role for role, _ in own}

        def stays(column: str) -> bool:
            role = column.partition("=")[0]
            return role == "patient" or (
                role not in roles and self.info.can_combine({*roles, role})
            )

        kept = [one for one in self.options if one[0] != "--column" or stays(str(one[1]))]
        added = (("--column", f"{role}={name}") for role, name in own)
        return replace(self, options=(*kept, *added))

    def with_file(self, name: str) -> Self:
        """The command that takes all records from one file, and holds out any test records."""
        kept = (one for one in self.options if one[0] not in _FILE_OPTIONS)
        own = [(_FILES if self.list_values(_FILES) else _TEST_FILES, glob.escape(name))]
        shares = self.list_values(_HOLD_OUT)
        if self.list_values(_FILES) and (shares or self.list_values(_TEST_FILES)):
            own.append((_HOLD_OUT, shares[-1] if shares else _USUAL_HOLD_OUT))
        return replace(self, options=(*kept, *own))

    def with_placeholders(self, names: Mapping[str, str]) -> Self:
        """The command with other names in its templates, whose fixed words stay."""
        words = _TEMPLATES.write(rename_placeholders(self.read_templates(), names))
        kept = (one for one in self.options if one[0] != _TEMPLATES.name)
        return replace(self, options=(*kept, *(word.partition("=")[::2] for word in words)))

    def select_placeholders(self, give: SiteSettings) -> dict[str, str]:
        """Those of the owner's names that fit; a task with any others does not start."""
        names, known = give.placeholders or {}, self.placeholders
        return {old: new for old, new in names.items() if old in known and is_placeholder_name(new)}

    def without_answers(self) -> Self:
        """The command without the options that an owner's answers may change."""
        names = ("--column", _ONE_RECORD, _LABEL_MAP.name, _ENCODING)
        options = self.with_placeholders(dict.fromkeys(self.placeholders, "any")).options
        return replace(self, options=tuple(one for one in options if one[0] not in names))

    def with_answers(self, give: SiteSettings) -> Self:
        # The owner's entries in the map of labels win because they come last.
        added = (word.partition("=")[::2] for word in _LABEL_MAP.write(give.label_map or {}))
        command = replace(self, options=(*self.options, *added))
        if give.encoding is not None:
            kept = (one for one in command.options if one[0] != _ENCODING)
            command = replace(command, options=(*kept, (_ENCODING, give.encoding)))
        if give.file is not None:
            command = command.with_file(give.file)
        if give.placeholders:
            command = command.with_placeholders(self.select_placeholders(give))
        command = command if give.columns is None else command.with_columns(give.columns)
        return command if give.person is None else command.with_person(give.person)
