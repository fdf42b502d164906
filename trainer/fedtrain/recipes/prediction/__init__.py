"""Applies a trained model to the records of a file, for `fedtrain predict`.

`settings` says what an export was trained for, `rows` reads the file, `predictor` runs the recipe's
own encoder and scorer on its records, `output` writes the rows back, and `program` joins them.
`unseen` notices images that the model would not get, and `shuffling` tests whether it looks.
"""
