"""Evaluates and compares models.

- `evaluation`: which global models are evaluated, and by whom.
- `evaluation_only`: how a training with `rounds: 0` ends.
- `scoring`: when the participants' counts are added up to scores over all records.
- `totals`: whether a total is shown as such a score, or as a mean over participants.
- `metric_spread`: who has the worst and the best value of each metric.
- `last_scores`: what counts for an evaluator that misses an evaluation.
- `ranking`: which models are the best.
- `early_stopping`, `target`: when a metric ends the training.
- `baselines`: how the global model compares with the initial one, and with training alone.
- `baseline_alone`: when participants train alone for that comparison.
- `personalization`: when each participant fine-tunes the last model for itself.
"""
