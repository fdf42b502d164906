"""Chooses and words `fedtrain plan`'s advice on how many GPUs would finish a round together."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from fedoperator.api.participant import Participant
from fedoperator.api.training import TrainingSpec
from fedoperator.common.formatting import join_first, pluralize
from fedoperator.forecast import gpu_balance, gpu_fit
from fedoperator.forecast.gpu_memory import estimate_peak
from fedoperator.forecast.model_shape import ModelShape


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """The base model, if its memory can be estimated, and the values of --gpu-memory."""

    model: ModelShape | None
    cards: Mapping[str | None, int]

    def get_card(self, name: str) -> int | None:
        return self.cards.get(name, self.cards.get(None))


def choose_gpus(
    spec: TrainingSpec, seconds: Mapping[str, float], memory: Memory, most: int
) -> tuple[dict[str, int], list[str]]:
    """The numbers of GPUs that should change, and notes on their memory.

    The fast participants give up GPUs. Only if none can, the slow ones get more, up to `most`.
    """

    def fits(one: Participant, count: int) -> bool:
        card = memory.get_card(one.name)
        if memory.model is None or card is None or not _needs_more(spec, one, count, memory.model):
            return True
        setup = replace(gpu_fit.describe_setup(spec, one), gpus=count)
        return gpu_fit.judge_fit(memory.model, setup, card) == "fits"

    counts = gpu_balance.choose_fewer(spec, seconds, fits)
    fewest = gpu_balance.choose_fewer(spec, seconds, lambda one, count: True)
    notes = []
    if limited := [name for name in fewest if fewest[name] != counts.get(name)]:
        names = join_first(limited, 3)
        notes.append(f"fewer GPUs would keep up at {names}, but would not safely fit --gpu-memory")
    counts = counts or gpu_balance.choose_more(spec, seconds, most)
    return counts, [*notes, *_warn_of_memory(spec, counts, memory)]


def format_counts(counts: Mapping[str, int]) -> str:
    """Like `4 GPUs at north and 1 GPU each at south, east`."""
    names: dict[int, list[str]] = defaultdict(list)
    for name, count in counts.items():
        names[count].append(name)
    parts = []
    for count in sorted(names, reverse=True):
        each = " each" if len(names[count]) > 1 else ""
        parts.append(f"{pluralize(count, 'GPU')}{each} at {join_first(names[count], 10)}")
    return " and ".join(parts)


def _warn_of_memory(spec: TrainingSpec, counts: Mapping[str, int], memory: Memory) -> Iterator[str]:
    if memory.model is None:
        if counts:
            yield "not checked: whether the recipe fits the memory of that many GPUs"
        return
    names: dict[str, list[str]] = defaultdict(list)
    for name, count in counts.items():
        one, card = spec.by_name[name], memory.get_card(name)
        setup = replace(gpu_fit.describe_setup(spec, one), gpus=count)
        need = f"at least {_estimate_need(spec, one, count, memory.model) / gpu_fit.GIB:.1f} GiB"
        if card is None:
            if _needs_more(spec, one, count, memory.model):
                names[f"more memory, {need}; check it with --gpu-memory"].append(name)
        elif (verdict := gpu_fit.judge_fit(memory.model, setup, card)) != "fits":
            names[f"{need}, which is {verdict} for --gpu-memory"].append(name)
    for text, some in names.items():
        yield f"each GPU at {join_first(some, 3)} then needs {text}"


def _needs_more(spec: TrainingSpec, one: Participant, count: int, model: ModelShape) -> bool:
    now = gpu_fit.describe_setup(spec, one).gpus
    return _estimate_need(spec, one, count, model) > _estimate_need(spec, one, now, model)


def _estimate_need(spec: TrainingSpec, one: Participant, count: int, model: ModelShape) -> int:
    """The bytes for each of a participant's GPUs, if it has `count` of them."""
    setup = replace(gpu_fit.describe_setup(spec, one), gpus=count)
    return estimate_peak(model, setup) + gpu_fit.estimate_overhead(setup)
