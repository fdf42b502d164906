"""`personalization.fineTune`: a participant adapts the last global model to its own data."""

from collections.abc import Iterator
from dataclasses import replace

from fedtrain.errors import FedtrainError
from fedtrain.optim.correction import Correction
from fedtrain.participant import seeds
from fedtrain.participant.fine_tuned_model import FineTunedModel
from fedtrain.participant.publishing.submission import Submission
from fedtrain.participant.round import Round
from fedtrain.participant.session import Evaluate, Session


class FineTuneSession(Session):
    """Keeps the trained model on the scratch volume instead of publishing an update."""

    def train(self, evaluate: Evaluate | None = None) -> Iterator[Round]:
        """Yield one more round, in which the participant trains the global model for its own use.

        `evaluate` measures the model before and after this training, and only the metrics are
        published. The script gets one more round after the last round, with `final` set.
        """
        task = self.store.task
        before = self._measure(evaluate, save_answers=False)
        self._reset_model()
        # Seed again, because the random numbers that evaluate() drew must not change the training.
        seeds.reset(seeds.derive(task.seed, task.round + 1, task.participant, self.ranks.rank))
        self.layers.attach_ditto(task)

        def submit(result: Submission | FedtrainError) -> None:
            submission = self._gather_submission(result)
            if self.frozen is not None:
                self.frozen.restore_buffers()
            after = self._measure(evaluate)
            final = replace(
                submission, metrics=after.metrics, samples=after.samples, counts=after.counts
            )
            model = FineTunedModel(self.store, self.layers.all_weights, self.files, self.ranks)
            receipt = self.ranks.on_rank_zero(lambda: self._publish_personal(final, before, model))
            self.report_done(task, receipt)
            self.published = True

        self.state = self.ranks.on_rank_zero(self.store.load_state)
        rnd = self._create_round(submit, self.weights.proximal(0), Correction())
        yield from self._run_round(rnd)

    def _publish_personal(
        self, submission: Submission, before: Submission, model: FineTunedModel
    ) -> str:
        metrics = {"before": before.metrics, "after": submission.metrics}
        self.layers.publish(self.store.round_state(), metrics, model)
        return self.store.publish_personalization(submission, before)
