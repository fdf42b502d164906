"""Says which columns of the files are used, and which are not.

A log leaves the participant, and in a file without a header, a row of values can pass for one. So
the log names only the columns that the training or this module names, and counts the others. The
owner of the data gets all names.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from fedtrain.common.printable import escape_unprintable
from fedtrain.contract import DataFacts
from fedtrain.recipes.data import remedies
from fedtrain.recipes.data.columns import Columns, normalize_name, spell_key
from fedtrain.recipes.data.record_types import Record, UnusableRecord

LABEL_NAMES = (
    *("label", "labels", "category", "categories", "class", "target", "intent", "sentiment"),
    *("topic", "specialty", "diagnosis", "answer", "response", "completion", "output", "summary"),
)
"""What a column is usually called if it has what a model should say about a text."""
PASSAGE_NAMES = ("context", "contexts", "input", "passage")
WELL_KNOWN_NAMES = (
    *LABEL_NAMES,
    *PASSAGE_NAMES,
    "history",
    "messages",
    "prompt",
    "question",
    "system",
    "text",
    "tools",
)
PERSON_ID = re.compile(
    r"(patient(en)?|person|subject|participant|customer|client|user|member|author|speaker|pat|pt)"
    r" ?(id|identifier|uuid|key|code|name|no|nr|num|number)|patient|person|customer|mrn|pid|ssn"
)
"""What a column that identifies a person is usually called, in its normal form."""
MAX_NAMES = 100  # JSON records can have ever new keys
MAX_SHOWN, MAX_NAME_LENGTH = 20, 60

Advise = Callable[[Sequence[str], Sequence[str]], Iterator[str]]
"""See `Reader.advise`."""


@dataclass
class ShapeColumns:
    """What the records had that were read in one shape."""

    used: set[str] = field(default_factory=set)  # roles
    unused: dict[str, str] = field(default_factory=dict)  # each name by its normal form


class ColumnReport:
    """Collects the columns of records; `for_owner` says that only their owner sees the result."""

    def __init__(self, columns: Columns, advise: Advise, *, for_owner: bool) -> None:
        self._columns, self._advise, self._for_owner = columns, advise, for_owner
        self.shapes: dict[tuple[str, ...], ShapeColumns] = {}
        self._last: object = None

    def add(self, record: Record) -> None:
        if isinstance(record.values, UnusableRecord):
            return
        roles = tuple(record.values)
        if (roles, record.names) == self._last:
            return
        self._last = roles, record.names
        listed = roles
        if self._columns.fills_gaps:  # Records have one shape, whichever fields they leave out.
            listed = tuple(dict.fromkeys([*self._columns.placeholder_roles, *roles]))
        shape = self.shapes.setdefault(listed, ShapeColumns())
        wanted = {role: normalize_name(self._columns.name(role)) for role in roles}
        present = {normalize_name(name): name for name in record.names}
        shape.used.update(role for role, name in wanted.items() if name in present)
        for folded, name in present.items():
            if folded not in wanted.values() and (
                len(shape.unused) < MAX_NAMES or folded in WELL_KNOWN_NAMES
            ):
                shape.unused.setdefault(folded[:MAX_NAME_LENGTH], name.strip()[:MAX_NAME_LENGTH])

    def merge(self, later: Mapping[tuple[str, ...], ShapeColumns]) -> None:
        """Add the `shapes` of another report."""
        for roles, found in later.items():
            shape = self.shapes.setdefault(roles, ShapeColumns())
            shape.used |= found.used
            for folded, name in found.unused.items():
                if len(shape.unused) < MAX_NAMES or folded in WELL_KNOWN_NAMES:
                    shape.unused.setdefault(folded, name)

    def describe(self) -> Iterator[str]:
        """Yield a line for each shape, followed by the recipe's advice on it."""
        for roles, shape in self.shapes.items():
            used = [role for role in roles if role in shape.used]
            if not used:
                yield f"records without columns are read as {' and '.join(roles)}"
                continue
            line = f"columns used: {', '.join(map(self._columns.describe_role, used))}"
            yield f"{line}; not used: {self._list_unused(shape)}" if shape.unused else line
            for role in self._columns.context_roles:
                if role not in used:
                    name = self._columns.name(role)
                    yield remedies.mark_warning(f"no record has the column {name}")
            yield from self._advise(
                self._columns.add_templated(used), _list_well_known(shape.unused)
            )

    def warn_of_unused_ids(self) -> Iterator[str]:
        """For the owner only: name the columns that may identify records without a person."""
        names = {
            folded: quote_name(name)
            for roles, shape in self.shapes.items()
            for folded, name in shape.unused.items()
            if "patient" not in roles and PERSON_ID.fullmatch(folded)
        }
        for name in names.values():
            where = f"{remedies.name_column('patient')}, or at a site with --person {name}"
            text = f"{name} looks like a person's ID, but is not used; if it is one, name it"
            yield remedies.mark_warning(f"{text} {where}", DataFacts(unused_ids=1))

    def _list_unused(self, shape: ShapeColumns) -> str:
        if self._for_owner:
            shown = [quote_name(name) for name in list(shape.unused.values())[:MAX_SHOWN]]
        else:
            shown = _list_well_known(shape.unused)
        rest = len(shape.unused) - len(shown)
        count = f"at least {rest}" if len(shape.unused) >= MAX_NAMES else str(rest)
        if not shown:
            return "1 column" if rest == 1 else f"{count} columns"
        return ", ".join(shown) + (f" and {count} more" if rest else "")


def advise_context(unused: Collection[str]) -> Iterator[str]:
    """For `Reader.advise`: point to the columns that look like a part of the prompt or text."""
    for name in PASSAGE_NAMES:
        if name in unused:
            setting = f"set recipe.data.columns.context to [{name}]"
            remedy = remedies.choose(setting, init=f"add --context {name}")
            problem = f"the model does not see column {name}"
            yield remedies.mark_warning(f"{problem}; to include it, {remedy}")


def _list_well_known(names: Collection[str]) -> list[str]:
    return [name for name in WELL_KNOWN_NAMES if name in names]


def describe_fields(names: Sequence[str]) -> str:
    """For the owner only: the columns of a record, or the keys of an object."""
    shown = ", ".join(quote_name(spell_key(name)[:MAX_NAME_LENGTH]) for name in names[:MAX_SHOWN])
    if len(names) > MAX_SHOWN:
        return f"{shown} and {len(names) - MAX_SHOWN} more"
    return shown or "no fields"


def quote_name(name: str) -> str:
    """Quote a name, and escape what a terminal would take for a command."""
    return '"' + escape_unprintable(name) + '"'
