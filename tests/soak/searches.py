"""The random searches, and how they share the time of a soak."""

import random
from collections.abc import Sequence
from dataclasses import dataclass

SHORTEST = 90.0
"""The fewest seconds in which a search can start an API server and still try something."""


@dataclass(frozen=True, slots=True)
class Search:
    """A program that tries random cases, prints how to repeat each failure, and then exits with 1.

    `arguments` are Python's, with `{seconds}` and `{seed}`. `overhead` is about how many seconds
    the program needs beyond those, to start and to finish the cases that it has begun.
    """

    name: str
    arguments: str
    overhead: float

    def build_arguments(self, share: float, seed: int) -> list[str]:
        """Python's arguments for a run that takes about `share` seconds."""
        seconds = max(share - self.overhead, share / 2)
        return self.arguments.format(seconds=f"{seconds:.0f}", seed=seed).split()


_TIMED = "--seconds {seconds} --seed {seed}"

# The searches that stop most punctually come last, because they make up for the others' delays.
SEARCHES = (
    Search("trainings", f"-m tests.support.api.random_runs --batch 15 {_TIMED}", overhead=60),
    Search("outages", "-m tests.faults --outages {seconds}", overhead=50),
    Search("rivals", "-m tests.faults --rivals {seconds}", overhead=50),
    Search("mixes", f"-m tests.faults --part 0 --doubles 5000 --mixes 5000 {_TIMED}", overhead=60),
    Search("crashes", f"-m tests.faults {_TIMED}", overhead=50),
    Search("owners", f"-m tests.soak.owner_histories {_TIMED}", overhead=30),
    Search("properties", f"-m tests.soak.properties {_TIMED}", overhead=10),
    Search("sites", f"-m tests.support.rounds.site_histories {_TIMED}", overhead=0),
    Search("fuzz", f"-m tests.support.aggregation.fuzz {_TIMED}", overhead=0),
)


def choose_searches(wanted: Sequence[Search], seconds: float, seed: int) -> list[Search]:
    """As many of the searches as fit into the time, but at least one; the seed decides which."""
    count = min(len(wanted), max(1, int(seconds // SHORTEST)))
    chosen = random.Random(seed).sample(list(wanted), count)
    return [search for search in wanted if search in chosen]
