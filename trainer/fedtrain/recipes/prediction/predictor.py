"""Predicts with a recipe's own encoder and scorer, and scores the records that allow it."""

from collections.abc import Iterator, Sequence

from fedtrain.recipes.data import DataOptions
from fedtrain.recipes.training.runner import ModelRunner
from fedtrain.recipes.training.scorer import Case, Totals


class Predictor:
    """With `expects_images`, it is probably a mistake if no record has one."""

    def __init__(self, runner: ModelRunner, options: DataOptions, *, expects_images: bool) -> None:
        recipe = runner.recipe
        self._runner, self.scorer = runner, recipe.scorer
        self.encoder = recipe.create_encoder(recipe.reader_class(options, recipe.settings))
        self.totals, self.expects_images = Totals(), expects_images

    def copy(self) -> Predictor:
        """A predictor with the same model, and scores of its own."""
        return Predictor(self._runner, self.encoder.options, expects_images=self.expects_images)

    def predict(self, cases: Sequence[Case]) -> Iterator[Sequence[object]]:
        """Yield each case's values for the scorer's `columns`, and its reason or None."""
        self.totals.parts.clear()  # Only a verdict needs them, and they would fill the memory.
        return self.scorer.predict_cases(self._runner, cases, self.totals)

    def compute_scores(self) -> dict[str, float]:
        """The metrics of the cases so far that had a true result."""
        metrics = self.scorer.summarize(self.totals, self.totals["scored"])
        scores = metrics["counts"].compute_scores() if "counts" in metrics else {}
        return scores | {name: one for name, one in metrics.items() if isinstance(one, float)}

    def describe_scores(self) -> str:
        scores = sorted(self.compute_scores().items())
        return "  ".join(f"{name} {value:.4g}" for name, value in scores)
