"""Compares the estimates of `fedtrain plan` with this machine's cards, and divides those."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from fedoperator.forecast import gpu_fit, gpu_memory
from fedoperator.forecast.model_shape import ModelShape
from fedoperator.runtime.device_choice import Choice
from fedoperator.runtime.gpu_discovery import Card
from fedtrain.common.sizes import format_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Need:
    """The bytes that a recipe needs on each of its cards.

    Attributes:
        tensors: the estimate for a card that computes in bfloat16.
        doubles: whether nearly all of it doubles in float32, as a frozen 16-bit base does.
    """

    tensors: int
    overhead: int
    doubles: bool

    def count_least(self, card: Card) -> int:
        factor = 2 if self.doubles and not card.has_bf16 else 1
        return factor * self.tensors + self.overhead

    def count_ample(self, card: Card) -> float:
        factor = 1 if card.has_bf16 else 2
        return factor * self.tensors * (1 + gpu_fit.MARGIN) + self.overhead


def estimate_need(model: ModelShape, setup: gpu_memory.Setup) -> Need:
    """Raises the errors of `estimate_peak`."""
    has_narrow_base = setup.rank is not None and not setup.quantized
    has_narrow_encoder = setup.frozen and not setup.private
    return Need(
        tensors=gpu_memory.estimate_peak(model, setup),
        overhead=gpu_fit.estimate_overhead(setup),
        doubles=has_narrow_base or has_narrow_encoder,
    )


def explain_shortage(need: Need | None, card: Card) -> str:
    """Why the card has too little free memory, or nothing if it may do."""
    if need is None or card.free is None or need.count_least(card) <= card.free:
        return ""
    cause = "in use" if need.count_least(card) <= (card.memory or 0) else "too small"
    return (
        f"{card.model} is {cause}: it has {format_bytes(card.free)} free, and the recipe needs "
        f"about {format_bytes(need.count_least(card))} (see `fedtrain plan`, or ask for a GPU in "
        "trainer.resources to try anyway)"
    )


def divide_cards(
    choices: Mapping[str, Choice], needs: Mapping[str, Need], cards: Sequence[Card]
) -> dict[str, Choice] | None:
    """Give each participant a share of one card, or return None if they do not all fit amply.

    The largest goes first, to the card with the most room, and each card's spare memory is divided
    equally. A share covers only tensors, so those of a card add up to less than one.
    """
    room = {card: float(card.free or 0) for card in cards if card.is_shareable}
    placed: dict[str, Card] = {}
    for name in sorted(choices, key=lambda name: (-needs[name].tensors, name)):
        allowed = [card for card in room if card.name in choices[name].cards]
        fitting = [card for card in allowed if needs[name].count_ample(card) <= room[card]]
        if not fitting:
            return None
        placed[name] = card = max(fitting, key=room.__getitem__)
        room[card] -= needs[name].count_ample(card)
    divided = {}
    for name, card in placed.items():
        spare = room[card] / list(placed.values()).count(card)
        size = needs[name].count_ample(card) - needs[name].overhead + spare
        divided[name] = _give_share(choices[name], card, math.floor(1e4 * size / card.memory) / 1e4)
    return divided


def keep_shares(
    choices: Mapping[str, Choice],
    earlier: Mapping[str, Choice],
    needs: Mapping[str, Need],
    cards: Sequence[Card],
) -> dict[str, Choice] | None:
    """The shares of the last run, if everybody had one that is still there and large enough. A
    recipe sizes its passes by its share, so another one could change the digest."""
    kept, by_name = {}, {card.name: card for card in cards}
    for name, choice in choices.items():
        before, need = earlier.get(name), needs[name]
        if before is None or before.share is None or len(before.cards) != 1:
            return None
        if before.cards[0] not in choice.cards:
            return None
        card = by_name[before.cards[0]]
        is_same = card.is_shareable and before.models == (card.model,)
        if not is_same or before.share * card.memory + need.overhead < need.count_least(card):
            return None
        kept[name] = _give_share(choice, card, before.share)
    return kept


def warn_of_taken_memory(choices: Mapping[str, Choice], cards: Sequence[Card]) -> Iterator[str]:
    """Other programs may have taken a part of the shares that a resumed run keeps."""
    for card in cards:
        shares = sum(one.share or 0 for one in choices.values() if card.name in one.cards)
        if card.free is not None and shares * card.memory > card.free:
            yield (
                f"GPU {card.name} has only {format_bytes(card.free)} free, less than the "
                "participants' shares, so tasks may run out of memory and the digest may differ; "
                "stop the other programs on it, or ask for a GPU in trainer.resources to take turns"
            )


def _give_share(choice: Choice, card: Card, share: float) -> Choice:
    reason = "all resident participants fit at once"
    if choice.left_out:
        reason += f", although {choice.left_out}"
    return replace(
        choice, cards=(card.name,), models=(card.model,), share=share, device_reason=reason
    )
