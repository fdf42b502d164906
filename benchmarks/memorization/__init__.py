"""Whether evaluation.memorization counts what a model recites, and how often it is wrong."""
