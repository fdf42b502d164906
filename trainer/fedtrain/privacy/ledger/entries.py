"""The entries of a privacy ledger. Each raises ValueError if a value is out of range."""

import math
from dataclasses import dataclass, field

from fedtrain.privacy import accounting
from fedtrain.privacy.accounting.shares import Share


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Limit:
    """The largest epsilon, at `delta`, that all trainings with the same patients may spend."""

    epsilon: float
    delta: float

    def __post_init__(self) -> None:
        _check_range("epsilon", self.epsilon, 0, math.inf)
        _check_range("delta", self.delta, 0, 1)

    def is_within(self, other: Limit) -> bool:
        """Whether this limit surely allows no more than `other`. The order of limits cannot tell,
        because a lower epsilon may allow more if its delta is higher."""
        return self.epsilon <= other.epsilon and self.delta <= other.delta

    def tighten(self, other: Limit) -> Limit:
        """The largest limit that is within both."""
        return Limit(epsilon=min(self.epsilon, other.epsilon), delta=min(self.delta, other.delta))


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerLine:
    """A line of the ledger, for an attempt with local noise, however it has ended.

    training, uid: the training's name and UID. epsilon, delta, rounds: the training's privacy
    budget. patients: the participant's noisy patient count. batch, epochs: the arguments of
    `rnd.private`. noise, rate, steps: the noisy steps of a whole round, see
    `fedtrain.privacy.accounting`. id: see `fedtrain.privacy.ledger.ids`. taken: the most steps that
    the attempt has taken, if known. Earlier versions do not see it, and count the whole round.
    """

    training: str
    uid: str
    round: int
    attempt: int
    epsilon: float
    delta: float
    rounds: int
    patients: int
    batch: int
    epochs: float
    noise: float
    rate: float
    steps: int
    id: str = field(default="", compare=False)
    taken: int | None = field(default=None, compare=False)

    def __post_init__(self) -> None:
        _check_strings(self, "training", "uid", "id")
        _check_positive_ints(self, "round", "attempt", "rounds", "patients", "batch", "steps")
        for name in ("epsilon", "epochs", "noise"):
            _check_range(name, getattr(self, name), 0, math.inf)
        _check_range("delta", self.delta, 0, 1)
        _check_range("rate", self.rate, 0, 1)
        if type(self.charged) is not int or not 0 <= self.charged <= self.steps:
            raise ValueError(f"taken is {self.taken!r}, not an integer from 0 to {self.steps}")

    @property
    def charged(self) -> int:
        return self.steps if self.taken is None else self.taken

    @property
    def event(self) -> accounting.Event:
        return self.noise, self.rate, self.charged

    @property
    def key(self) -> Attempt:
        return Attempt(uid=self.uid, round=self.round, attempt=self.attempt)


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """One attempt of a participant at a round of the training `uid`."""

    uid: str
    round: int
    attempt: int

    def __post_init__(self) -> None:
        _check_strings(self, "uid")
        if type(self.round) is not int or type(self.attempt) is not int:
            raise ValueError("round and attempt must be integers")


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedUpdate:
    """An update with a share of the noise, which others may have seen under its masks.

    roster: the fingerprint of the roster. epsilon, delta, rounds: the training's privacy budget.
    noise, rate, minimum, colluders: see `Share` in `accounting.shares`. time: when the update was
    recorded, in ISO 8601 and UTC. id: see `fedtrain.privacy.ledger.ids`. follows: the id of the
    round's previous update in the ledger that recorded this one.
    """

    training: str
    uid: str
    participant: str
    roster: str
    round: int
    attempt: int
    epsilon: float
    delta: float
    rounds: int
    noise: float
    rate: float
    minimum: int
    colluders: int
    time: str = field(compare=False)
    id: str = field(default="", compare=False)
    follows: str = field(default="", compare=False)

    def __post_init__(self) -> None:
        _check_strings(self, "training", "uid", "participant", "roster", "time", "id", "follows")
        _check_positive_ints(self, "round", "attempt", "rounds", "minimum", "colluders")
        for name in ("epsilon", "noise"):
            _check_range(name, getattr(self, name), 0, math.inf)
        _check_range("delta", self.delta, 0, 1)
        if self.rate != 1:
            _check_range("rate", self.rate, 0, 1)
        _check_range("colluders", self.colluders, 0, self.minimum)

    @property
    def key(self) -> Attempt:
        return Attempt(uid=self.uid, round=self.round, attempt=self.attempt)

    @property
    def share(self) -> Share:
        return Share(
            noise=self.noise, rate=self.rate, minimum=self.minimum, colluders=self.colluders
        )

    @property
    def event(self) -> accounting.Event:
        """The step of its round, with the noise of the whole sum."""
        return self.noise, self.rate, 1

    @property
    def line(self) -> LedgerLine:
        """The charge of its round, in the only form that earlier versions read. Nobody counts
        people, and those versions refuse a rate of 1."""
        return LedgerLine(
            training=self.training,
            uid=self.uid,
            round=self.round,
            attempt=1,
            epsilon=self.epsilon,
            delta=self.delta,
            rounds=self.rounds,
            patients=1,
            batch=1,
            epochs=self.rate,
            noise=self.noise,
            rate=min(self.rate, math.nextafter(1, 0)),
            steps=1,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class PatientCount:
    """The one noisy count of a participant's patients that a training gets.

    epsilon, delta: the training's privacy budget. noise: the standard deviation of the Gaussian
    noise in `patients`. time: when the patients were counted, in ISO 8601 and UTC.
    """

    training: str
    uid: str
    epsilon: float
    delta: float
    patients: int
    noise: float
    time: str

    def __post_init__(self) -> None:
        _check_strings(self, "training", "uid", "time")
        _check_positive_ints(self, "patients")
        for name in ("epsilon", "noise"):
            _check_range(name, getattr(self, name), 0, math.inf)
        _check_range("delta", self.delta, 0, 1)

    @property
    def event(self) -> accounting.Event:
        return self.noise, 1.0, 1


@dataclass(frozen=True, slots=True, kw_only=True)
class UnboundedTraining:
    """A training without a privacy budget, so that no epsilon bounds what it reveals.

    training: its name, once it has begun to work with the patients. allowed: whether the owner
    lets it work in spite of a limit.
    """

    uid: str
    training: str = ""
    allowed: bool = False

    def __post_init__(self) -> None:
        _check_strings(self, "training", "uid")
        if not isinstance(self.allowed, bool):
            raise ValueError(f"allowed is {self.allowed!r}, not true or false")


def _check_range(name: str, value: float, low: float, high: float) -> None:
    if type(value) not in (int, float) or not low < value < high:
        upper = "" if high == math.inf else f" and below {high}"
        raise ValueError(f"{name} is {value!r}; it must be a number above {low}{upper}")


def _check_strings(entry: object, *names: str) -> None:
    for name in names:
        if not isinstance(getattr(entry, name), str):
            raise ValueError(f"{name} is not a string")


def _check_positive_ints(entry: object, *names: str) -> None:
    for name in names:
        value = getattr(entry, name)
        if type(value) is not int or value < 1:
            raise ValueError(f"{name} is {value!r}, not a positive integer")
