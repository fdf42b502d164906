"""`evaluation.memorization`: checks whether a model repeats a participant's training records.

`sample` chooses the records, `shared_text` finds their templates, `statistics` turns their tokens'
scores into figures, `passages` writes the owner's file, and `check` runs the model.
docs/reference/memorization.md has the method.
"""
