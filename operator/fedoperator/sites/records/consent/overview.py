"""Answers an owner's first questions about a request, for the terminal and the web page alike."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Self

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_status import RequestContext
from fedoperator.common.formatting import join_names
from fedoperator.sites.records.consent import layout, recipe_text
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.recipe_command import RecipeCommand, find_person
from fedtrain.contract import TEMPLATE_ROLES

CLAIM = "says the coordinator"
_ROSTER = "according to the list of members (roster) that you have accepted"


@dataclass(frozen=True, slots=True)
class Overview:
    """The answers, in sentences. `quote` sets off a text that the coordinator has chosen."""

    participant: str
    spec: ConsentSpec
    allow: Permissions
    context: RequestContext
    quote: Callable[[str], str]

    @classmethod
    def of(
        cls, consent: Consent, spec: ConsentSpec, quote: Callable[[str], str] = layout.quote
    ) -> Self:
        assert spec.allow is not None
        participant, context = consent.name.partition(".")[2], consent.status.context
        return cls(participant, spec, spec.allow, context or RequestContext(), quote)

    def list_rows(self) -> Iterator[layout.Row]:
        """The answers that the other rows of a request lack."""
        yield "Contact", self.describe_contact()
        yield "Purpose", self.describe_purpose()
        if start := self.describe_start():
            yield "Starts from", start
        yield "With", self.describe_members(100)
        yield "You get", self.describe_result()

    def describe_contact(self) -> str:
        if not self.context.contact:
            return "The coordinator has named no contact."
        return f"{self.quote(self.context.contact)}, {CLAIM}."

    def describe_purpose(self) -> str:
        if not self.context.purpose:
            return "The coordinator has stated no purpose."
        return f"{self.quote(self.context.purpose)}, {CLAIM}."

    def describe_start(self) -> str:
        """Nothing for a model that the program builds. A site can never tell that a model has not
        learned from its data, because it does not know the model's whole history."""
        start = self.context.start
        if start is None:
            unknown = "The coordinator or your agent is too old to name the model"
            return f"{unknown}. It {self.describe_learning()}."
        if start.source == "Script":
            return ""
        return f"{self.name_start()}, {CLAIM}. It {self.describe_learning()}."

    def name_start(self) -> str:
        start = self.context.start
        if start is None or start.name is None:
            return "A model that the coordinator supplies"
        when = "" if start.round is None else f" after round {start.round}"
        return f"The model of the training {start.name}{when}"

    def describe_learning(self) -> str:
        verb = "has" if self.context.has_learned_here else "may have"
        return f"{verb} learned from your data without a privacy budget"

    def describe_newcomers(self, known: Sequence[str] | None = None) -> str:
        """Who else is not in the continued training, or among the members that the owner has
        `known` at their last consent."""
        start, members = self.context.start, self.context.members or []
        stated = (start and start.newcomers) or []
        added = [name for name in members if known and name not in known]
        new = dict.fromkeys([*added, *stated])
        names = [layout.quote(name) for name in new if name != self.participant]
        if names:
            is_checked = self.context.is_roster_read and set(stated) <= set(added)
            verb = "is" if len(names) == 1 else "are"
            source = _ROSTER if is_checked else CLAIM
            return f"Of the members, {join_names(names, 12)} {verb} new, {source}."
        if start is not None and start.has_newcomers and not stated:
            return f"Some members are new, {CLAIM}."
        return ""

    def describe_members(self, most: int) -> str:
        return f"{self._name_members(most)} {self.describe_newcomers()}".rstrip()

    def _name_members(self, most: int) -> str:
        own, members = self.participant, self.context.members
        if not members:
            return "The coordinator has not said who else takes part."
        others = [layout.quote(name) for name in members if name != own]
        names = join_names(others, most) or "Nobody else"
        return f"{names}, {_ROSTER if self.context.is_roster_read else CLAIM}."

    def describe_columns(self) -> str:
        if (command := RecipeCommand.parse(self.allow)) is None:
            return "The coordinator's program decides, and it can read all the data that you name."
        columns = recipe_text.describe_columns(command, self.spec.give, self.quote)
        if (person := find_person(self.spec)) and person.column:
            columns += f", and {self.quote(person.column)} to tell people apart"
        sentences = [f"It reads {columns}."]
        templates = command.with_answers(self.spec.give).read_templates()
        for role in sorted(templates, key=TEMPLATE_ROLES.index):
            sentences.append(f"The {role} is {self.quote(templates[role])}.")
        return " ".join(sentences)

    def describe_result(self) -> str:
        if self.allow.only_evaluates:
            return "No new model, because this only tests one on your data."
        if self.context.shares_result is None:
            return "The coordinator has not said whether you get the finished model."
        if not self.context.shares_result:
            return "Not the finished model, which the coordinator keeps."
        return f"The finished model, like every site that contributes, {CLAIM}."
