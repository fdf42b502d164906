"""Puts the owner's answers into a recipe's command: who counts as one person, what their
columns and labels are called, their file, and its encoding. All but the last travel in arguments
that every version of the recipe knows."""

from collections.abc import Iterator

import pydantic

from fedoperator.api import recipe_labels
from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_settings import Person, SiteSettings
from fedoperator.api.recipe_columns import ColumnRoles
from fedoperator.api.recipe_command import RecipeCommand as RecipeCommand
from fedoperator.api.trainer import TrainerFields

# The coordinator gets these messages, so they quote nothing from spec.give.
NOT_A_RECIPE = (
    "the command does not start fedtrain's recipe in the usual way, so the site cannot set its "
    "person, columns, labels, file or encoding; use spec.recipe, or the owner must run "
    "`fedtrain consent` again"
)
MAPPING_UNFIT = (
    "the site's columns or labels do not fit this recipe; the owner must run `fedtrain consent` "
    "again"
)
TOO_LONG = "the arguments leave no room for the site's own; use fewer or shorter ones"


def find_person(spec: ConsentSpec) -> Person | None:
    """Who counts as one person under a consent to a recipe: the owner's answer, or else what the
    arguments say that the owner has allowed."""
    command = RecipeCommand.parse(spec.allow)
    return None if command is None else spec.give.person or command.person


def has_answers(give: SiteSettings) -> bool:
    """Whether the owner has said anything that only a recipe can follow."""
    columns = give.columns and give.columns.list_pairs()
    return any((give.person, give.label_map, give.file, give.encoding, give.placeholders, columns))


def apply_answers(trainer: TrainerFields, give: SiteSettings) -> TrainerFields:
    """The trainer with the owner's answers in its arguments. A task for which that is impossible
    does not start; see `check_answers`."""
    if not has_answers(give) or (command := RecipeCommand.parse(trainer)) is None:
        return trainer
    command = command.with_answers(give)
    return trainer.replace(command=list(command.launcher), args=command.arguments)


def list_words(request: Permissions | TrainerFields, give: SiteSettings) -> list[str]:
    """The command and its arguments as the site runs them."""
    trainer = apply_answers(
        TrainerFields().replace(command=request.command, args=request.args), give
    )
    return [*(trainer.command or ()), *(trainer.args or ())]


def keep_fitting(request: Permissions | TrainerFields, give: SiteSettings) -> SiteSettings:
    """`give` without the answers that the request's command could not follow."""
    command = RecipeCommand.parse(request)
    if command is None:
        return give.replace(
            person=None, columns=None, placeholders=None, label_map=None, file=None, encoding=None
        )
    columns = {} if give.columns is None else give.columns.to_dict()
    known = {role: name for role, name in columns.items() if role in command.roles}
    if known != columns or not command.info.can_combine(known):
        fits = known and command.info.can_combine(known)
        give = give.replace(columns=ColumnRoles.model_validate(known) if fits else None)
    if give.placeholders:
        give = give.replace(placeholders=command.select_placeholders(give) or None)
    entries = give.label_map or {}
    if (usable := recipe_labels.keep_usable(entries, command.list_map_targets())) != entries:
        give = give.replace(label_map=usable or None)
    return give


def check_answers(request: Permissions | TrainerFields, give: SiteSettings) -> Iterator[str]:
    """Hold back a command that would not get all of the owner's answers."""
    if not has_answers(give):
        return
    if (command := RecipeCommand.parse(request)) is None:
        yield NOT_A_RECIPE
    elif keep_fitting(request, give) != give:
        yield MAPPING_UNFIT
    else:
        try:
            TrainerFields(args=command.with_answers(give).arguments)
        except pydantic.ValidationError:
            yield TOO_LONG
