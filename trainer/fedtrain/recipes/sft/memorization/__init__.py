"""`evaluation.memorization`: checks whether a model repeats a participant's training records.

`sample` chooses the records, `statistics` turns their tokens' scores into figures, `passages`
writes the owner's file, and `check` runs the model. docs/how-to/release.md has the method.
"""
