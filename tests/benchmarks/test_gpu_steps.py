"""The benchmark of a step's work counts correctly, and notices when fedtrain wastes some."""

import dataclasses
import re

import pytest
import torch

from benchmarks.gpu_memory.rows import describe_model
from benchmarks.gpu_steps import __main__ as command
from benchmarks.gpu_steps import real_card
from benchmarks.gpu_steps.__main__ import format_row, list_misses, list_roofline_misses, measure_row
from benchmarks.gpu_steps.counts import Counts, describe_attention
from benchmarks.gpu_steps.records import STEPS, draw_lengths

pytestmark = pytest.mark.release

TOKENS = sum(draw_lengths())


@pytest.mark.parametrize(
    ("window", "pairs"),
    [([-1, -1], 9 + 25), ([-1, 0], 6 + 15), ([1, 0], 5 + 9), ([3, 0], 6 + 14), ([0, 1], 5 + 9)],
)
def test_varlen_attention_counts_the_pairs_in_its_sequences_and_window(
    window: list[int], pairs: int
) -> None:
    bounds = torch.tensor([0, 3, 8, 8])
    call = {"query": torch.empty(8, 4, 16), "cu_seq_q": bounds, "window_size": window}
    assert describe_attention(call) == ("varlen", 2 * 4 * 16 * pairs)


def test_a_mask_saves_nothing_but_causal_attention_does() -> None:
    call = {"query": torch.empty(3, 4, 8, 16)}
    assert describe_attention(call) == ("masked", 2 * 4 * 16 * 3 * 64)
    assert describe_attention(call | {"is_causal": True}) == ("causal", 2 * 4 * 16 * 3 * 36)


@pytest.mark.parametrize(
    "change",
    [
        {"flops": 108},
        {"positions": round(TOKENS * 1.04)},
        {"forward": {"varlen": 5, "causal": 1}},
        {"forward": {}},
    ],
)
def test_each_goal_can_be_missed(change) -> None:
    ours = Counts(positions=round(TOKENS * 1.02), flops=106, forward={"varlen": 6})
    assert not list_misses(ours, Counts(flops=100))
    assert len(list_misses(dataclasses.replace(ours, **change), Counts(flops=100))) == 1


def test_the_goal_for_the_roofline_can_be_missed() -> None:
    assert not list_roofline_misses(Counts(roofline=84), Counts(roofline=100))
    assert list_roofline_misses(Counts(roofline=86), Counts(roofline=100))


@pytest.mark.gpu
def test_a_product_counts_the_same_wherever_its_result_goes() -> None:
    total, left, right = (torch.ones(shape, device="cuda") for shape in [(2, 5), (2, 3), (5, 3)])
    counts = Counts()
    with counts.count_step():
        total.addmm(left, right.T)
        total.addmm_(left, right.T)
        torch.addmm(total, left, right.T, out=total)
    assert (counts.operators, counts.flops) == (3, 3 * 2 * (2 * 3 * 5))
    assert (counts.traffic, counts.other_traffic) == (3 * 4 * (10 + 6 + 15 + 10), 0)


@pytest.mark.gpu
def test_a_card_gets_the_chosen_paths_and_both_speeds(capsys: pytest.CaptureFixture[str]) -> None:
    config = describe_model("llama", 32, 32, 64, 1, 1)
    code = real_card.compare_speeds(["default", "trl-best"], config)
    printed = capsys.readouterr()
    assert code == 0, printed.err
    assert "attention within records uses varlen_attn" in printed.out
    assert re.findall(r"\| (\w+), [^|]+ \| [1-9][\d,]* \|", printed.out) == ["fedtrain", "TRL"]


@pytest.mark.parametrize("is_real", [True, False])
def test_a_real_card_also_runs_the_peers_that_are_installed(monkeypatch, tmp_path, is_real) -> None:
    (tmp_path / "liger_kernel.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(command, "has_real_gpu", lambda: is_real)
    for name in ("compare_speeds", "compare_counts"):
        monkeypatch.setattr(command, name, lambda names, _: names)
    monkeypatch.setattr("sys.argv", ["gpu_steps"])
    assert ("liger" in command.main()) == is_real
    monkeypatch.setattr("sys.argv", ["gpu_steps", "liger"])
    if is_real:
        assert command.main() == ["liger"]
    else:
        with pytest.raises(SystemExit):
            command.main()


@pytest.mark.parametrize(("fitting", "code"), [(3, 0), (0, 1)])
def test_all_rows_lose_layers_until_each_fits(monkeypatch, capsys, fitting: int, code: int) -> None:
    tried = []

    def run_on_small_card(action, _, subject, *__):
        if action == "prepare":
            tried.append(subject["num_hidden_layers"])
            return {"card": "small", "layers": tried[-1]}, ""
        if subject == "fedtrain" and tried[-1] > fitting:
            return None, ""
        return {"speed": 600 / tried[-1], "peak": 0}, ""

    monkeypatch.setattr(real_card, "run_on_card", run_on_small_card)
    assert real_card.compare_speeds(["default", "trl-best"], {"num_hidden_layers": 5}) == code
    assert tried[-1] == max(fitting, 1)
    assert capsys.readouterr().out.count("| 200 |") == (2 if fitting else 0)


@pytest.mark.gpu
def test_a_small_llama_meets_the_goals_unless_it_recomputes() -> None:
    # With a narrower model, the recipe's probe for packing would read a slice of a hollow tensor
    # that is small enough to be computed, and find arbitrary values there.
    hidden, inner, layers = 2048, 8192, 2
    config = describe_model("llama", 2048, hidden, inner, layers, 16)
    ours, again, best = (measure_row(name, config) for name in ("default", "recompute", "trl-best"))
    assert not list_misses(ours, best)
    assert len(list_misses(again, best)) == 1
    assert format_row("default", ours).endswith("| varlen | kept |")
    assert format_row("recompute", again).endswith("| varlen | recomputed |")

    assert (ours.steps, best.steps, best.positions) == (STEPS, STEPS, TOKENS)
    pairs = sum(length * (length + 1) // 2 for length in draw_lengths())
    assert best.attention_flops == layers * 7 * 2 * hidden * pairs
    # A frozen weight takes two FLOPs per token in each direction. The loss adds a little, and the
    # first layer's inputs need no gradient.
    weights = layers * (4 * hidden * hidden + 3 * hidden * inner)
    assert best.flops - best.attention_flops == pytest.approx(4 * weights * TOKENS, rel=0.05)
