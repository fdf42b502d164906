"""Reads a command that starts fedtrain's recipe, and puts the owner's choice of a person into it.

The owner's answer travels in arguments that every version of the recipe knows. A command counts as
the recipe only if each of its words is understood here, because only then is it certain that no
other word undoes the answer.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Self

from fedoperator.api.consent import ConsentSpec, Permissions, Person, SiteSettings
from fedoperator.api.trainer import TrainerFields
from fedtrain.contract import EVALUATE_ONLY, RECIPES, RecipeInfo

_LAUNCHERS: dict[tuple[str, ...], RecipeInfo] = {
    (program, "-m", info.module): info
    for program in ("torchrun", "python", "python3")
    for info in RECIPES.values()
}
_ONE_RECORD = "--one-record-per-patient"
_OPTIONS = ("--files", "--test-files", "--hold-out", "--column")
_FLAGS = (_ONE_RECORD, EVALUATE_ONLY, "--lora")
_PERSON = "patient="

NOT_A_RECIPE = (
    "the command does not start fedtrain's recipe in the usual way, so the site cannot set who "
    "counts as one person; use spec.recipe, or the owner must run `fedtrain consent` again"
)


@dataclass(frozen=True, slots=True)
class RecipeCommand:
    """The words that start the recipe, and its options with their values, or None for a flag."""

    launcher: tuple[str, ...]
    options: tuple[tuple[str, str | None], ...]

    @classmethod
    def parse(cls, request: Permissions | TrainerFields) -> Self | None:
        """The request's command, or None if it may be anything else than the recipe."""
        words = [*(request.command or ()), *(request.args or ())]
        launcher, rest = tuple(words[:3]), iter(words[3:])
        # Kubernetes expands $(NAME) in a word, and the coordinator chooses the variables.
        if launcher not in _LAUNCHERS or any("$(" in word for word in words):
            return None
        own = _LAUNCHERS[launcher].options.values()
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
        return cls(launcher, tuple(options))

    @property
    def info(self) -> RecipeInfo:
        return _LAUNCHERS[self.launcher]

    @property
    def arguments(self) -> list[str]:
        return [name if value is None else f"{name}={value}" for name, value in self.options]

    def has_flag(self, flag: str) -> bool:
        return (flag, None) in self.options

    def list_values(self, option: str) -> list[str]:
        return [value for name, value in self.options if name == option and value is not None]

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


def find_person(spec: ConsentSpec) -> Person | None:
    """Who counts as one person under a consent to a recipe: the owner's answer, or else what the
    arguments say that the owner has allowed."""
    command = None if spec.allow is None else RecipeCommand.parse(spec.allow)
    return None if command is None else spec.give.person or command.person


def apply_person(trainer: TrainerFields, give: SiteSettings) -> TrainerFields:
    """The trainer with the owner's answer in its arguments. A task for which that is impossible
    does not start; see `check_person`."""
    if give.person is None or (command := RecipeCommand.parse(trainer)) is None:
        return trainer
    command = command.with_person(give.person)
    return trainer.replace(command=list(command.launcher), args=command.arguments)


def list_words(request: Permissions | TrainerFields, give: SiteSettings) -> list[str]:
    """The command and its arguments as the site runs them."""
    trainer = apply_person(
        TrainerFields().replace(command=request.command, args=request.args), give
    )
    return [*(trainer.command or ()), *(trainer.args or ())]


def check_person(request: Permissions | TrainerFields, give: SiteSettings) -> Iterator[str]:
    """Hold back a command that would not get the owner's answer."""
    if give.person is not None and RecipeCommand.parse(request) is None:
        yield NOT_A_RECIPE
