"""Text classification: a label for each text, or several.

`reader` reads texts and labels, `recipe` fine-tunes a Transformers classifier, and `frozen` trains
only a head on the features of a frozen encoder.
"""
