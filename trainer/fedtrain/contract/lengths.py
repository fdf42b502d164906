"""How many tokens of a record a recipe reads if the manifest has no `maxLength`."""

USUAL_LENGTH = 1024
"""The default with a budget, for plain text and for classifiers. With `WHOLE_LENGTH`, passes are
still sized for rows of this length, and only longer rows cost more."""

WHOLE_LENGTH = 8192.0
"""The parameter `maxLength` with which SFT keeps whole conversations, within the model's context.

It is a float, whereas a length that the user has chosen is an integer. Images of 0.9.0 and 0.10.0
read both as the same number, but would refuse a parameter or an argument that tells them apart.
"""


def is_whole_length(parameter: object) -> bool:
    return isinstance(parameter, float) and parameter == WHOLE_LENGTH


def limit_whole_length(context: int | None) -> int:
    """What `WHOLE_LENGTH` means for a model. One that states no context, such as T5, was usually
    trained on short texts, and its attention would need gigabytes for a long one."""
    return min(int(WHOLE_LENGTH), context or USUAL_LENGTH)
