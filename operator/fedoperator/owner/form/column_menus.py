"""Turns what a data folder holds into the menus and the mistakes of a request's form."""

import fnmatch
from collections.abc import Iterator, Sequence
from dataclasses import replace

from fedoperator.api.consent import ConsentSpec
from fedoperator.common import escape
from fedoperator.common.errors import FieldError
from fedoperator.common.formatting import join_names
from fedoperator.owner.form import data_files
from fedoperator.owner.form.data_files import DataFiles
from fedoperator.owner.form.request_form import COLUMN
from fedoperator.report.html.forms import Field
from fedoperator.sites.records.consent.recipe_command import RecipeCommand


def find_mistake(found: DataFiles | None) -> FieldError | None:
    """Why the recipe would certainly fail on these files."""
    if found is not None and found.unmatched:
        names = data_files.describe_patterns(found.unmatched)
        if found.others:
            remedy = "name the one file with all your records, or choose another folder"
            return FieldError("file", f"this folder lacks {names}; {remedy}")
        return FieldError("data", f"this folder lacks {names}; choose another folder")
    if found is not None and found.unusable:
        return FieldError("data", found.unusable)
    if found is None or not found.mistake:
        return None
    field = {"": "data", "patient": "person"}.get(found.role, COLUMN + found.role)
    # The coordinator chooses the roles, and the field's name goes into a header.
    field = field if field.isascii() and field.isprintable() else "data"
    return FieldError(field, f"a column is missing in {found.mistake}; choose your own columns")


def find_shared_column(spec: ConsentSpec) -> FieldError | None:
    """A model that reads its own answer would score perfectly, and learn nothing."""
    if (command := RecipeCommand.parse(spec.allow)) is None:
        return None
    columns = {"text": "text", "label": "label"} | dict(
        command.with_answers(spec.give).list_columns()
    )
    if "label" not in command.roles or columns["text"].casefold() != columns["label"].casefold():
        return None
    cause = f"the column {columns['label']} cannot be both the text and the label"
    return FieldError(f"{COLUMN}label", f"{cause}; choose two different columns")


def find_repeats(found: DataFiles | None, spec: ConsentSpec) -> FieldError | None:
    """Why somebody may have two records although the owner says not, which would void epsilon."""
    command, person = RecipeCommand.parse(spec.allow), spec.give.person
    if found is None or command is None or person is None or not person.one_record_each:
        return None
    patterns = command.with_answers(spec.give).list_values("--files")
    for pattern in (one for one in patterns if one.endswith(".*")):
        names = fnmatch.filter(found.files, pattern)
        if len(names) > 1 and any(name.rpartition(".")[0] == pattern[:-2] for name in names):
            why = "are all read, so if one is a copy, its people would count twice"
            remedy = "keep one file, or choose the column that identifies a person"
            return FieldError("data", f"{join_names(names, 4)} {why}; {remedy}")
    guess = (command.person.column or "").casefold() if command.person else ""
    if column := next((name for name in found.columns if name.casefold() == guess), None):
        remedy = "choose it instead, which changes nothing if nobody has two records"
        return FieldError("person", f"your files have the column {column} for people; {remedy}")
    return None


def add_menus(
    fields: Sequence[Field], command: RecipeCommand, found: DataFiles | None
) -> Iterator[Field]:
    """The fields with what the folder holds. `found` is None until the owner has chosen one."""
    causes = {"labels": found.unusable, "encoding": found.problem} if found else {}
    for field in fields:
        if field.name == "data" and found is not None:
            yield replace(field, hint=escape.line(_describe(found)))
        elif field.kind == "text" and (field.name == "person" or field.name.startswith(COLUMN)):
            yield _add_menu(field, command, found)
        elif field.name == "file" and found is not None and found.others:
            yield replace(field, choices=found.others, is_folded=False)
        elif causes.get(field.name):
            yield replace(field, is_folded=False)
        else:
            yield field


def _describe(found: DataFiles) -> str:
    if (mistake := find_mistake(found)) is not None:
        return f"Not ready: {mistake}."
    if found.problem:
        return f"The files are not checked, so run a trial: {found.problem}."
    return f"Found {join_names(found.files, 4)}."


def _add_menu(field: Field, command: RecipeCommand, found: DataFiles | None) -> Field:
    blank = "Choose a column"
    if field.name != "person":
        role, named = field.name.removeprefix(COLUMN), dict(command.list_columns())
        blank = escape.line(f"As requested: {named.get(role, role)}")
        is_needed = role in named or len(command.info.columns) == 1 or (found and found.mistake)
        field = replace(field, is_folded=field.is_folded and not is_needed)
    if found is None or (found.unmatched and not found.files):
        return replace(field, kind="menu", blank="Choose the data folder first")
    # Other formats can have names that no header lists, such as nested ones in JSON.
    is_nested = "." in field.name or (field.name.endswith("}") and "." in field.value)
    kind = "menu" if found.is_table and found.columns and not is_nested else field.kind
    return replace(field, kind=kind, choices=found.columns, blank=blank)
