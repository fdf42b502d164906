"""Shows the owner of the data what the recipe makes of it, for `fedtrain site check`."""

import itertools

from fedtrain.recipes.data import TokenDataset
from fedtrain.recipes.data.cache import IGNORED
from fedtrain.recipes.data.tokens import Tokenizer
from fedtrain.supervisor import trial_notes

_MAX_LENGTH = 4000


def describe_example(records: TokenDataset | None, tokenizer: Tokenizer) -> None:
    """Add the first record to a trial's notes, with its learned tokens marked."""
    if not trial_notes.is_trial() or not records:
        return
    record, text = records[0], ""
    tokens = zip(record["input_ids"], record["labels"], strict=True)
    for is_learned, run in itertools.groupby(tokens, key=lambda pair: pair[1] != IGNORED):
        part = tokenizer.decode([token for token, _ in run])
        text += f"[[{part}]]" if is_learned else part
    if len(text) > _MAX_LENGTH:
        text = f"{text[: _MAX_LENGTH // 2]} ... {text[-_MAX_LENGTH // 2 :]}"
    trial_notes.describe_data("The first record as the model sees it, which learns [[this part]]:")
    for line in text.splitlines():
        trial_notes.describe_data(f"  {line}")
