"""Adds to a model's files what a server needs to build the trained prompt, and to stop."""

import json
from collections.abc import Sequence

from fedtrain.contract import SERVING_FILE
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.sft.stop_tokens import make_up_answers
from fedtrain.recipes.sft.template import write_plain_template
from fedtrain.recipes.sft.thinking import find_default_thinking, set_thinking
from fedtrain.recipes.training.context import TaskContext

_TEMPLATE_FILE = "chat_template.jinja"


def create_serving_files(
    tokenizer: Tokenizer, stops: Sequence[int], context: TaskContext
) -> dict[str, str]:
    """The plain format as a template if there is no other, and the facts for the model card."""
    files = {}
    if not tokenizer.chat_template:
        template = write_plain_template(tokenizer)
        # A task may not add a file to the global model, and a stored one may lack the template.
        is_new = context.task is None or context.is_initial
        if is_new or context.read_global_file(_TEMPLATE_FILE) == template:
            files[_TEMPLATE_FILE] = template
    facts: dict[str, object] = {}
    if (thinks := find_default_thinking(tokenizer)) is not None:
        facts["thinksByDefault"] = thinks
    answers = make_up_answers(tokenizer, stops)
    if answers and (stop := answers[0][1]) != tokenizer.eos_token_id:
        facts["stopToken"] = stop
    thoughtful = make_up_answers(set_thinking(tokenizer, thinks=True), stops)
    if thoughtful and "</think>" in thoughtful[0][0]:
        facts["endsThought"] = True
    if facts:
        files[SERVING_FILE] = json.dumps(facts, indent=2) + "\n"
    return files
