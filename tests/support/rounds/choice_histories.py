"""Random trainings whose unequal evaluators fail, join, leave, tie and return NaN.

To try new seeds: python -m tests.support.rounds.choice_histories PREFIX COUNT
"""

import math
import random
import sys
from collections import Counter, defaultdict

from fedoperator.rounds.observed import AttemptKey, Failure
from fedoperator.verdicts.result import find_result
from fedtrain.contract import Role
from tests.support.rounds.choice_oracle import Oracle, keep_finite
from tests.support.rounds.simulator import a_cluster

NAMES = ("north", "south", "east", "west")
SECOND = "quality"
"""A metric with unrelated scores, for a spec.keep that differs from spec.stop."""


class History:
    """One training, of which the seed decides the spec, the scores and the mishaps."""

    def __init__(self, seed: str) -> None:
        self.rng = rng = random.Random(seed)
        self.metric, self.sign = rng.choice([("accuracy", 1), ("loss", -1)])
        self.improves = rng.random() < 0.2  # in every round, for everybody, and without NaN
        self.ease = {name: rng.random() for name in NAMES}
        self.ceilings = {name: self.ease[name] + rng.choice([0, 1]) for name in NAMES}
        self.nan_rate = rng.choice([0, 0, 0.15])
        self.failure_rate = 0.3
        self.records = {name: rng.choice([10, 100, 300]) for name in NAMES}
        self.target = rng.choice([math.inf, rng.uniform(0.3, 1)])
        self.patience = rng.choice([math.inf, math.inf, 1, 2])
        self.members, self.newcomers = list(NAMES[:2]), list(NAMES[2:])
        self.evaluations: dict[int, dict] = defaultdict(dict)
        self.second_scores: dict[int, dict] = defaultdict(dict)
        self.first_updates: dict[str, int] = {}
        self.cluster = a_cluster(2, **self.draw_spec())

    def draw_spec(self) -> dict:
        rng = self.rng
        spec = {
            "rounds": rng.randint(3, 6),
            "history": 2,
            "quorum": {"minimum": 1},
            "result": rng.choice(["Best", "Best", "Last"]),
            "evaluation": rng.choice([{}, {}, {"every": 2}, {"baselines": ["Initial"]}]),
            "keep": {"best": rng.choice([0, 1, 3])},
        }
        limits = {"target": self.sign * self.target, "patience": self.patience}
        if stop := {name: limit for name, limit in limits.items() if math.isfinite(limit)}:
            of = rng.choice(["Mean", "Mean", "Worst", "Best"])
            spec["stop"] = {"metric": self.metric, "of": of, **stop}
            if rng.random() < 0.3:
                spec["keep"]["metric"] = SECOND
        elif rng.random() < 0.6:
            spec["keep"]["metric"] = self.metric
        else:
            del spec["keep"], spec["result"]
        return spec

    def run(self) -> None:
        cluster, rng = self.cluster, self.rng
        for _ in range(500):
            if rng.random() < 0.1:
                cluster.reconcile(crash_after=rng.randint(1, 3))
            cluster.reconcile()
            if cluster.training.status.terminal:
                return
            is_quiet = cluster.active_tasks(Role.AGGREGATE) == cluster.active_tasks() != []
            if is_quiet and rng.random() < 0.4:
                self.change_members()
            for task in cluster.active_tasks():
                if task.role is not Role.EVALUATE:
                    cluster.succeed(task)
                elif rng.random() < 0.7:  # so that some end after the next round's
                    self.evaluate(task)
                if task.role is Role.TRAIN:
                    self.first_updates.setdefault(task.participant, task.round)
        raise AssertionError("the training never ends")

    def change_members(self) -> None:
        if self.newcomers and self.rng.random() < 0.7:
            self.members.append(self.newcomers.pop())
        elif len(self.members) > 1:
            self.members.remove(self.rng.choice(self.members))
        self.cluster.edit_spec(participants=[{"name": name} for name in self.members])

    def draw_score(self, task: AttemptKey) -> float:
        score = self.ease[task.participant] + 0.02 * task.round
        if self.improves:
            return score
        return min(score + self.rng.gauss(0, 0.06), self.ceilings[task.participant])

    def evaluate(self, task: AttemptKey) -> None:
        name = task.participant
        score = second = None
        if self.rng.random() < self.failure_rate:
            self.cluster.fail(task, Failure.DATA)
        else:
            is_nan = not self.improves and self.rng.random() < self.nan_rate
            score = math.nan if is_nan else self.draw_score(task)
            metrics = {self.metric: self.sign * score}
            if self.cluster.training.spec.keep.metric == SECOND:
                second = math.nan if is_nan else self.draw_score(task)
                metrics[SECOND] = second
            self.cluster.succeed(task, metrics=metrics, samples=self.records[name])
        if task.round > 0:
            self.evaluations[task.round][name] = score
            self.second_scores[task.round][name] = second

    def check(self) -> None:
        training = self.cluster.training
        spec, status, result = training.spec, training.status, find_result(training)
        oracle = Oracle(spec.stop.of if spec.stop else "Mean", self.records)
        ranked = self.evaluations
        best, _ = oracle.choose(ranked)
        last = oracle.find_stop(ranked, self.target, self.patience) or spec.rounds
        assert (status.phase, status.round) == ("Succeeded", last), "it ended in the wrong round"
        chosen = [one.round for one in (status.best, status.leader) if one]
        assert set(chosen) <= {best}, "it ranked the wrong round first"
        if spec.keep.metric == SECOND and spec.kept_best:
            oracle = Oracle("Mean", self.records)
            ranked = self.second_scores
            best, _ = oracle.choose(ranked)
        kept = oracle.rank(ranked, spec.kept_best)
        assert [one.round for one in status.kept] == kept, "it kept the wrong rounds"
        delivered = best if best and spec.result == "Best" else last
        assert result.round == delivered, "it delivered the wrong round"
        if self.improves:  # This holds whatever the rules are.
            scored = sorted(n for n, scores in self.evaluations.items() if keep_finite(scores))
            assert [one.round for one in status.kept] == scored[::-1][: spec.kept_best], "unsorted"
            assert status.since_best == 0, "an improvement used patience"

        scores = self.evaluations[delivered]
        for name in NAMES:
            is_missing = name in {*scores, *self.members} - keep_finite(scores).keys()
            if name in self.members or name in scores:
                is_named = name in result.missing_evaluators or "more" in result.missing_evaluators
                assert is_named == is_missing, "it names the wrong evaluators as missing"
        absent = sorted(n for n in self.members if self.first_updates.get(n, 99) > delivered)
        assert result.absent == absent, "it names the wrong contributors"
        is_scored = any(score is not None for score in scores.values())
        is_worse = is_scored and best and oracle.compare(ranked, delivered, best) < 0
        better = best if is_worse else None
        assert (status.better_round and status.better_round.round) == better, "wrong advice"


def check_history(seed: str) -> None:
    history = History(seed)
    history.run()
    history.check()


if __name__ == "__main__":
    outcomes = Counter()
    for seed in (f"{sys.argv[1]}-{number}" for number in range(int(sys.argv[2]))):
        try:
            check_history(seed)
            outcomes["right"] += 1
        except AssertionError as error:
            print(f"{seed}: {error}")
            outcomes[str(error)] += 1
    print(dict(outcomes))
    sys.exit(set(outcomes) != {"right"})
