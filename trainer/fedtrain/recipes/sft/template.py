"""Renders the prompts of a chat template, and finds what the template writes around an answer.

Only prompts go through the template. Many templates write a finished conversation in another way
than the prompt that leads to it, and some edit its answers, so the text around an answer is taken
once from made-up conversations. No record can therefore put its own text there, or cause a refusal.
"""

import contextlib
import functools
import random
import re
from collections.abc import Sequence
from dataclasses import dataclass

from fedtrain.errors import ContractError
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.sft.examples import Turn

_SYSTEM = Turn("system", "MadeUpRule")
_QUESTION = Turn("user", "MadeUpQuestion")
_ANSWER = Turn("assistant", "MadeUpAnswer")
_FOLLOW_UP = Turn("user", "MadeUpFollowUp")
_THOUGHT = r"<([\w:]*(?:think|thought)\w*)>"
_OPEN_THOUGHT = re.compile(_THOUGHT + r"(\s*)\Z")
_LEADING_THOUGHT = re.compile(r"\s*" + _THOUGHT)


@dataclass(frozen=True, slots=True, kw_only=True)
class Frame:
    """What surrounds an answer.

    Args:
        cue: The end of a made-up generation prompt.
        lead: What the model must write between the prompt and the answer, such as the name of a
            channel, or the end of a thought that the prompt has opened.
        ending: What follows the answer in the template, if nobody replies.
        trims: Whether the template removes the white space around an answer.
    """

    cue: str
    lead: str = ""
    ending: str = ""
    trims: bool = False

    def begin_answer(self, answer: str) -> str:
        """Return the lead and the answer, whose own thought takes the place of an empty one."""
        answer = answer.strip() if self.trims else answer
        own = _LEADING_THOUGHT.match(answer)
        opened = _OPEN_THOUGHT.search(self.cue)
        if opened and f"</{opened[1]}>" in answer:
            rest = answer[own.end() :] if own else answer
            return rest.removeprefix(opened[2])
        if own and (tag := f"<{own[1]}>") in self.lead:
            return self.lead.partition(tag)[0] + answer
        return self.lead + answer

    def is_marker(self, token: str) -> bool:
        """Whether `find_reply` needs to see a special token."""
        return token in self.lead or bool(re.fullmatch(_THOUGHT, token.replace("</", "<")))

    def find_reply(self, text: str, *, is_generated: bool) -> str:
        """The text without its lead and its thought. A model that never ends one has no reply."""
        if is_generated and text.startswith(self.lead) and self.lead.strip():
            return text.removeprefix(self.lead)
        if thought := _LEADING_THOUGHT.match(text) or _OPEN_THOUGHT.search(self.cue):
            _, end, reply = text.partition(f"</{thought[1]}>")
            return reply if end or is_generated else text
        return text


class ChatTemplate:
    """A tokenizer's chat template. Without one, EOS ends an answer and a new line any other turn.

    With `private`, the template's random numbers are the same for every prompt. Otherwise it could
    tell from them that a certain record came earlier, and change all later ones.
    """

    def __init__(self, tokenizer: Tokenizer, *, private: bool = False) -> None:
        self._tokenizer, self._private = tokenizer, private
        self.source: str = tokenizer.get_chat_template() if tokenizer.chat_template else ""

    def render_prompt(self, turns: Sequence[Turn]) -> str:
        """Return the text after which the model answers `turns` in use. Raises UnusableRecord."""
        import jinja2  # `fedtrain init` imports this module even without the extra [recipes]

        if turns and turns[0].role == "system" and self._system_problem:
            raise UnusableRecord(f"the model's chat template {self._system_problem}")
        if any(turn.role == "system" for turn in turns[1:]) and self._drops_later_system:
            raise UnusableRecord("the model's chat template leaves out a later system message")
        if self._private:
            random.seed(0)  # Jinja's `random` and `lipsum` use the global generator.
        try:
            return self._render(turns, prompt=True)
        except jinja2.TemplateError:
            # The template's own message may quote the conversation.
            raise UnusableRecord(
                "the model's chat template rejects the conversation; it may need turns that "
                "alternate, beginning with the user's"
            ) from None

    def make_up_prompt(self, system_prompt: str | None, question: str) -> str:
        """Render a prompt that comes from no record. Raises UnusableRecord."""
        system = [Turn("system", system_prompt)] if system_prompt else []
        try:
            return self._probe([*system, Turn("user", question)])
        except _Unfit as problem:
            raise UnusableRecord(f"the model's chat template {problem}") from None

    @functools.cached_property
    def frame(self) -> Frame:
        """Raises ContractError (BadTokenizer) if the template cannot serve for training."""
        try:
            return self._find_frame()
        except _Unfit as problem:
            raise ContractError(
                "BadTokenizer",
                f"model.base: the chat template {problem}; use a model with another template",
            ) from None

    def _find_frame(self) -> Frame:
        prompt = self._probe([_QUESTION])
        if _QUESTION.content not in prompt:
            raise _Unfit("leaves out the text of messages, as some templates for images do")
        before, answer, ending = self._probe([_QUESTION, _ANSWER], prompt=False).partition(
            _ANSWER.content
        )
        if not answer:
            raise _Unfit("leaves out the assistant's answer")
        if _QUESTION.content not in before or _QUESTION.content in ending:
            raise _Unfit("writes the user's text after the answer")
        if not ending:  # In GLM, the beginning of the user's next turn ends an answer.
            with contextlib.suppress(_Unfit):  # A template need not allow a second question.
                later = self._probe([_QUESTION, _ANSWER, _FOLLOW_UP]).partition(answer)[2]
                ending = self._find_leading_token(later)
        cue, header = (text.rpartition(_QUESTION.content)[2] for text in (prompt, before))
        spaced = Turn("assistant", f" {answer} ")
        return Frame(
            cue=_QUESTION.content + cue,
            lead=_find_lead(cue, header),
            ending=ending,
            trims=spaced.content not in self._probe([_QUESTION, spaced], prompt=False),
        )

    def _find_leading_token(self, text: str) -> str:
        added = (token for token in self._tokenizer.get_added_vocab() if token.strip())
        return max(filter(text.startswith, added), key=len, default="")

    @functools.cached_property
    def _system_problem(self) -> str | None:
        try:
            prompts = [self._probe([_SYSTEM, _QUESTION])]
        except _Unfit as problem:
            return f"does not allow a system prompt: it {problem}"
        with contextlib.suppress(_Unfit):  # Then it rejects such records, too.
            prompts.append(self._probe([_SYSTEM, _QUESTION, _ANSWER, _FOLLOW_UP]))
        is_kept = all(_SYSTEM.content in prompt for prompt in prompts)
        return None if is_kept else "leaves out the system prompt"

    @functools.cached_property
    def _drops_later_system(self) -> bool:
        try:
            return _SYSTEM.content not in self._probe([_QUESTION, _ANSWER, _SYSTEM, _FOLLOW_UP])
        except _Unfit:  # Then it rejects such records, too.
            return False

    def _probe(self, turns: Sequence[Turn], *, prompt: bool = True) -> str:
        """Render a made-up conversation, alike at all participants. Raises _Unfit."""
        import jinja2

        state = random.getstate()
        random.seed(0)
        try:
            return self._render(turns, prompt=prompt)
        except jinja2.TemplateSyntaxError as error:
            raise _Unfit(f"is invalid in line {error.lineno}") from None
        except Exception as error:  # A template is a program, and can raise anything.
            cause = f"{type(error).__name__}: {str(error)[:200]}"
            raise _Unfit(f"fails on a made-up conversation ({cause})") from None
        finally:
            random.setstate(state)

    def _render(self, turns: Sequence[Turn], *, prompt: bool) -> str:
        if not self.source:
            ends = (self._tokenizer.eos_token if t.role == "assistant" else "\n" for t in turns)
            return "".join(t.content.removesuffix(e) + e for t, e in zip(turns, ends, strict=True))
        messages = [{"role": turn.role, "content": turn.content} for turn in turns]
        text: str = self._tokenizer.apply_chat_template(
            messages, tokenize=False, add_generation_prompt=prompt
        )
        return text


class _Unfit(Exception):
    """What the template does wrong, as the rest of a sentence about it."""


def _find_lead(cue: str, header: str) -> str:
    """`cue` follows the question in a prompt, and `header` in a conversation with the answer."""
    lead = header[len(cue) :] if header.startswith(cue) else ""
    opened = _OPEN_THOUGHT.search(cue)
    if not opened or (end := f"</{opened[1]}>") in lead:
        return lead
    # Servers would return an answer inside of the thought as reasoning, and leave the reply empty.
    if end in header:
        return header[header.rindex(end) :]
    return f"\n{end}\n\n" if opened[2] else end
