"""The warnings that a hosted pod may add to the result of a round that it has trained.

Each is a fixed reason, which the operator puts into words, so no text of a script leaves its pod.
They are not in the receipt, which is all that a site sends.
"""

WARNING_KEY = "warning"

REFERENCE_DIFFERS = "ReferenceDiffers"
"""The reference model of a trainer such as DPO's is not the training's initial model."""

NO_IMAGES = "NoImages"
"""The recipe reads images, but no record has one. A task with a privacy budget never says so."""

RECORDS_REPEATED = "RecordsRepeated"
"""At this round's speed, `recipe.duration` takes a language model beyond `MOST_EPOCHS`."""

RESULT_WARNINGS = (REFERENCE_DIFFERS, NO_IMAGES, RECORDS_REPEATED)
