"""A habit that goes wrong in rounds is named, the advised line cures it, and nothing changes."""

import copy
import itertools
import json
import pickle
import subprocess
from functools import partial
from itertools import count, islice

import numpy as np
import pytest
import torch
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, DistributedSampler, WeightedRandomSampler, random_split

from fedtrain import compat, rounds
from fedtrain.contract import MESSAGE_LIMIT, Message
from fedtrain.participant import recipe_reading, seeds
from fedtrain.participant.script_checks import agreement, observer
from fedtrain.supervisor import task_warnings
from tests.support.docs import DOCS, blocks
from tests.support.participant import habits
from tests.support.participant.habits import RECORDS, build, play, train
from tests.support.tiers import crossed, for_release

PODS = ["PerRound", "Resident"]
BATCHES = RECORDS.split(50)


def sampled(cured=False, part=lambda loader, rnd: islice(loader, 2), batch=10):
    model, optimizer = build()
    sampler = DistributedSampler(RECORDS, num_replicas=2, rank=0)
    loader = DataLoader(RECORDS, batch, sampler=sampler, drop_last=True)
    for rnd in rounds(model):
        if cured:
            sampler.seed = rnd.seed
        sampler.set_epoch(0)
        train(model, optimizer, part(loader, rnd))
        list(DataLoader(range(200), 100, shuffle=True))  # a validation
        rnd.submit(samples=200)


def generated(cured=False, weighted=False):
    model, optimizer = build()
    generator = torch.Generator()
    sampler = WeightedRandomSampler([1] * 200, 20, generator=generator) if weighted else None
    loader = DataLoader(RECORDS, 10, not weighted, sampler, generator=generator)
    for rnd in rounds(model):
        generator.manual_seed(rnd.seed if cured else 0)
        train(model, optimizer, islice(loader, 2))
        rnd.submit(samples=200)


def streamed():
    model, optimizer = build()
    validation = DataLoader(RECORDS, 10, sampler=DistributedSampler(RECORDS, 2, 0))
    for rnd in rounds(model):
        for _ in range(3):
            train(model, optimizer, torch.rand(4, 10, 2))
            list(islice(validation, 2))
        rnd.submit(samples=200)


def counted(cured=False):
    model, optimizer = build()
    step = 0
    for rnd in rounds(model):
        if cured:
            step = 0
        while True:
            train(model, optimizer, BATCHES[:1])
            step += 1
            if step >= 4:
                break
        rnd.submit(samples=200)


def stepped(*steps):
    model, optimizer = build()
    for rnd in rounds(model):
        train(model, optimizer, BATCHES[:1] * steps[rnd.number - 1])
        rnd.submit(samples=200)


def scheduled(create, each_step=False):
    model, optimizer = build()
    scheduler = create(optimizer)
    for rnd in rounds(model):
        train(model, optimizer, BATCHES, scheduler if each_step else None)
        if not each_step:
            scheduler.step()
        rnd.submit(samples=200)


def continued(scale, steps_per_round):
    model, optimizer = build()
    for rnd in rounds(model):
        done = (rnd.number - 1) * steps_per_round
        scheduler = lr_scheduler.LambdaLR(optimizer, lambda step, done=done: scale(step + done))
        for _ in range(steps_per_round):
            train(model, optimizer, BATCHES[:2])
            scheduler.step()
        rnd.submit(samples=200)


def warmed_by_hand():
    model, optimizer = build()
    for rnd in rounds(model):
        for step in range(3):
            optimizer.param_groups[0]["lr"] = step / 100
            train(model, optimizer, BATCHES[:1])
        rnd.submit(samples=200)


def by_epochs(epochs=1, cured=False, warm_up=5, restarts=False):
    """Sets the next epoch's rate at the end of each epoch, as timm does."""
    model, optimizer = build()

    def set_rate(epoch):
        optimizer.param_groups[0]["lr"] = 1e-5 + 0.1 * min(epoch, warm_up) / warm_up

    set_rate(0)
    for rnd in rounds(model, optimizer=optimizer):
        first = 0 if restarts else (rnd.number - 1) * epochs
        if cured:
            set_rate(first)
        for epoch in range(first, first + epochs):
            train(model, optimizer, BATCHES[:2])
            set_rate(epoch + 1)
        rnd.submit(samples=200)


def decayed_in_each_round(*steps):
    model, optimizer = build()
    for rnd in rounds(model, optimizer=optimizer):
        count = steps[rnd.number - 1]
        scheduler = lr_scheduler.CosineAnnealingLR(optimizer, count)
        train(model, optimizer, BATCHES[:1] * count, scheduler)
        rnd.submit(samples=200)


def warmed_from_zero():
    model, optimizer = build()
    for rnd in rounds(model):
        for share in (0, 1, 0.5):
            optimizer.param_groups[0]["lr"] = share * 0.9**rnd.number
            train(model, optimizer, BATCHES[:1])
        rnd.submit(samples=200)


def adversarial(cured=False, keep=lambda rnd: None):
    model, optimizer = build()
    critic = torch.nn.Linear(2, 1)
    for_critic = torch.optim.SGD(critic.parameters(), lr=0.1)
    given = torch.nn.ModuleDict({"model": model, "other": critic}) if cured else model
    for rnd in rounds(given):
        train(critic, for_critic, BATCHES[:2])
        train(model, optimizer, BATCHES[:2])
        keep(rnd)
        rnd.submit(samples=200)


def copied(steps_model=False):
    model, optimizer = build()
    for rnd in rounds(model):
        twin = copy.deepcopy(model)
        train(twin, torch.optim.SGD(twin.parameters(), lr=0.1), BATCHES[:2])
        model.load_state_dict(twin.state_dict())
        if steps_model:
            train(model, optimizer, BATCHES[:2])
        rnd.submit(samples=200)


def with_master_weights():
    """Only the first layer has copies, as if it alone were in bfloat16."""
    model, _ = build()
    masters = [torch.nn.Parameter(one.detach().clone()) for one in model[0].parameters()]
    optimizer = torch.optim.SGD([*masters, *model[1:].parameters()], lr=0.1)
    for rnd in rounds(model):
        model(BATCHES[0]).sum().backward()
        for master, one in zip(masters, model[0].parameters(), strict=True):
            master.grad = one.grad.clone()
        optimizer.step()
        rnd.submit(samples=200)


def with_personal_model():
    model, optimizer = build()
    personal = copy.deepcopy(model)
    own = torch.optim.SGD(personal[2].parameters(), lr=0.1)
    for rnd in rounds(model, personal=personal, personal_optimizer=own):
        train(model, optimizer, BATCHES[:2])
        train(personal, own, BATCHES[:2])
        rnd.submit(samples=200)


def split(cured=False):
    def make_parts(_=None):
        generator = torch.Generator().manual_seed(0) if cured else torch.default_generator
        random_split(RECORDS, [0.8, 0.2], generator)
        return {}

    for rnd in rounds(build()[0], evaluate=make_parts):
        make_parts()
        rnd.submit(samples=200)


def careless(before=lambda rnd: None):
    model, optimizer = build()
    scheduler = lr_scheduler.StepLR(optimizer, 1)
    for rnd in rounds(model):
        before(rnd)
        data, _ = random_split(RECORDS, [0.8, 0.2])
        loader = DataLoader(data, 10, sampler=DistributedSampler(data, 1, 0))
        train(model, optimizer, (x + torch.rand(10, 2) for x in islice(loader, 2)))
        scheduler.step()
        rnd.submit(samples=200)


MISTAKES = {
    "sampler": (sampled, "SameBatches"),
    "generator": (generated, "SameBatches"),
    "weighted": (partial(generated, weighted=True), "SameBatches"),
    "a step in each epoch": (partial(stepped, 8, 2, 2), "FewerSteps"),
    "decay": (partial(scheduled, lambda o: lr_scheduler.StepLR(o, 1)), "ScheduleRestarts"),
    "late decay": (partial(scheduled, lambda o: lr_scheduler.StepLR(o, 30)), "ScheduleRestarts"),
    "warm-up": (partial(scheduled, lr_scheduler.LinearLR, True), "ScheduleRestarts"),
    "warm-up by hand": (warmed_by_hand, "ScheduleRestarts"),
    "split": (split, "SplitChanges"),
    "a rate for the next epoch": (by_epochs, "ScheduleRestarts"),
    "a rate for the next of two epochs": (partial(by_epochs, 2, warm_up=9), "ScheduleRestarts"),
    "epochs that restart": (partial(by_epochs, 2, restarts=True), "ScheduleRestarts"),
    "a second module": (adversarial, "OutsideModel"),
}
CURES = {
    "sampler": partial(sampled, cured=True),
    "generator": partial(generated, cured=True),
    "counter": partial(counted, cured=True),
    "decay": partial(continued, lambda step: 0.7**step, 1),
    "late decay": partial(continued, lambda step: 0.1 ** (step // 30), 1),
    "warm-up": partial(continued, lambda step: step / 100, 2),
    "split": partial(split, cured=True),
    "a rate for the next epoch": partial(by_epochs, cured=True),
    "a rate for the next of two epochs": partial(by_epochs, 2, cured=True, warm_up=3),
    "a second module": partial(adversarial, cured=True),
}
HARMLESS = {
    "whole epochs": partial(sampled, part=lambda loader, _: islice(loader, 3), batch=32),
    "skipping": partial(sampled, part=lambda x, r: islice(x, 2 * r.number - 2, 2 * r.number)),
    "a look at one batch": partial(sampled, part=lambda x, _: [next(iter(x)), *BATCHES][1:]),
    "validations between the steps on a stream": streamed,
    "a short last round": partial(stepped, 8, 8, 2),
    "one step in every round": partial(stepped, 1, 1, 1),
    "a whole schedule": partial(scheduled, lambda o: lr_scheduler.StepLR(o, 4), True),
    "a short warm-up": partial(scheduled, lambda o: lr_scheduler.LinearLR(o, total_iters=3), True),
    "a decay in each round": partial(decayed_in_each_round, 4, 4, 4),
    "a decay in rounds of different lengths": partial(decayed_in_each_round, 4, 6, 5),
    "a module in rnd.state": partial(adversarial, keep=lambda rnd: rnd.state.update(critic=[1])),
    "a module in rnd.scratch": partial(adversarial, keep=lambda rnd: rnd.scratch),
    "a warm-up from zero to a falling peak": warmed_from_zero,
    "a copy": copied,
    "a copy and the model": partial(copied, steps_model=True),
    "copies in float32": with_master_weights,
    "a personal model": with_personal_model,
}


@pytest.mark.thorough
@pytest.mark.parametrize(("name", "pods"), crossed(list(MISTAKES), PODS))
def test_a_mistake_is_named_by_round_three(name, pods, tmp_path):
    script, reason = MISTAKES[name]
    played = play(script, tmp_path, pods)
    assert (played.warnings, played.reported[-1]) == ([reason], reason)


@pytest.mark.thorough
@pytest.mark.parametrize(("name", "pods"), crossed(list(CURES), PODS))
def test_the_advised_line_cures_it(name, pods, tmp_path):
    assert play(CURES[name], tmp_path, pods).warnings == []


@pytest.mark.parametrize("name", HARMLESS)
def test_a_harmless_habit_gets_no_warning(name, tmp_path):
    assert play(HARMLESS[name], tmp_path).warnings == []


@pytest.mark.parametrize(("pods", "reason"), [("PerRound", None), ("Resident", "FewerSteps")])
def test_a_counter_above_the_loop_is_a_mistake_only_in_resident_pods(pods, reason, tmp_path):
    assert play(counted, tmp_path, pods).reported == [None, reason, reason]


@pytest.mark.parametrize(("step", "expected"), [(0, []), (1, ["SplitChanges"])])
def test_a_split_above_the_loop_must_be_the_same_in_each_process(step, expected, tmp_path):
    seeds = count(0, step)

    def script():
        torch.manual_seed(next(seeds))
        parts = random_split(RECORDS, [0.8, 0.2])
        for rnd in rounds(build()[0]):
            rnd.submit(samples=len(parts[0]))

    assert play(script, tmp_path).warnings == expected


@pytest.mark.thorough
def test_the_scripts_of_the_guide_get_no_warning(tmp_path):
    texts = [text for _, text in blocks(DOCS / "how-to/script.md", "python")]
    (resuming,) = (text for text in texts if "rnd.resume" in text)
    beginning = texts[0].partition("for rnd in")[0]
    for name, text in (("first", texts[0]), ("resuming", beginning + resuming)):
        assert play(partial(exec, text, {}), tmp_path / name, "Resident").warnings == []


def test_an_evaluation_reports_another_split_than_the_training_had(tmp_path):
    assert play(split, tmp_path, tasks=[{}, {"role": "evaluate"}]).reported[1] == "SplitChanges"


def test_a_warm_up_that_ends_within_a_round_is_named_too(tmp_path):
    played = play(partial(by_epochs, 4, warm_up=2), tmp_path)
    assert played.reported[1] == "ScheduleRestarts"


def test_a_second_attempt_may_repeat_its_round(tmp_path, monkeypatch):
    monkeypatch.setattr(seeds, "draw_key", lambda: b"the same")
    assert play(careless, tmp_path, tasks=[{}, {"round": 1, "attempt": 2}]).warnings == []


def test_new_parameters_may_shorten_the_rounds(tmp_path):
    tasks = [{}, {"parameters": {"steps": 1}}]
    assert play(partial(stepped, 4, 1), tmp_path, tasks=tasks).warnings == []


@pytest.mark.thorough
def test_the_last_step_of_a_resumed_round_is_no_collapse(tmp_path):
    def script():
        model, optimizer = build()
        for rnd in rounds(model):
            for step in range(rnd.resume(every=3).get("step", 0), 4):
                train(model, optimizer, BATCHES[:1])
                rnd.step(step=step + 1)
                if (rnd.number, step) == (2, 2):
                    raise InterruptedError
            rnd.submit(samples=200)

    played = play(script, tmp_path, tasks=[{}, {}, {"round": 2, "attempt": 2}])
    assert "resuming after step 3" in played.log
    assert played.warnings == []


def test_each_task_reports_a_new_reason_and_leaves_room_for_another_warning(tmp_path):
    def warn(rnd):
        if rnd.number == 2:
            task_warnings.leave("ReferenceDiffers")

    played = play(partial(careless, warn), tmp_path, tasks=[{}] * 6)
    reasons = ["SplitChanges", "SameBatches", "ScheduleRestarts"]
    assert played.reported == [None, "ReferenceDiffers", *reasons, "SplitChanges"]
    assert [played.log.count(reason) for reason in reasons] == [5, 5, 5]


@pytest.mark.promise
def test_the_checks_change_neither_the_update_nor_the_receipt(tmp_path, monkeypatch):
    monkeypatch.setattr(seeds, "draw_key", itertools.cycle([b"1", b"2", b"3"]).__next__)
    checked = play(careless, tmp_path / "on")
    monkeypatch.setenv("SCRIPT_CHECKS", "0")
    unchecked = play(careless, tmp_path / "off")
    assert (len(checked.warnings), unchecked.warnings) == (3, [])
    for one, other in zip(checked.receipts, unchecked.receipts, strict=True):
        assert one | {"seconds": 0} == other | {"seconds": 0}


@pytest.mark.promise
def test_a_private_round_reports_nothing_and_logs_what_no_record_affects(tmp_path):
    def script():
        model = torch.nn.Linear(2, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        for rnd in rounds(model):
            random_split(RECORDS[rnd.number :], [0.5, 0.5])
            plan = {"patients": None, "batch": 10, "steps": 2}
            plan["scheduler"] = lr_scheduler.LinearLR(optimizer)
            rnd.train_privately(model, optimizer, RECORDS, loss=lambda m, x: m(x).sum(), **plan)
            rnd.submit(samples=200)

    task = {"budget": {"epsilon": 3, "delta": 1e-5, "rounds": 2}}
    played = play(script, tmp_path, tasks=[task, task])
    assert (played.warnings, played.reported) == (["SplitChanges"], [None, None])


def test_a_recipe_is_not_checked(tmp_path):
    with recipe_reading.lowest.set(1):
        assert play(careless, tmp_path).warnings == []
    assert not list(tmp_path.rglob("checks-*"))


@pytest.mark.parametrize("damage", ["folder", "{", "[]", '{"trace": {}, "round": "x"}', "torch"])
def test_a_broken_check_does_not_fail_the_round(damage, tmp_path, monkeypatch):
    def spoil(rnd):
        file = rnd.scratch.parent / "checks-train.json"
        if damage == "torch":
            monkeypatch.setattr(observer, "_count_shuffled", lambda sampler: sampler.renamed)
        elif damage == "folder":
            file.mkdir(exist_ok=True)
        else:
            file.write_text(damage)

    played = play(partial(careless, spoil), tmp_path, tasks=[{}, {}])
    assert played.reported == [None, None]
    assert ("was skipped" in played.log) == (damage not in ("{", "[]"))


def test_a_script_can_still_pickle_its_loader_and_its_place_in_a_sampler(tmp_path):
    def script():
        sampler = DistributedSampler(RECORDS, num_replicas=2, rank=0)
        for rnd in rounds(build()[0]):
            indices = iter(sampler)
            first = next(indices)
            saved = pickle.dumps((DataLoader(RECORDS, sampler=sampler), indices))
            loader, rest = pickle.loads(saved)
            assert [first, *rest] == [first, *indices] == list(loader.sampler)
            rnd.submit(samples=200)

    assert len(play(script, tmp_path, tasks=[{}]).receipts) == 1


def test_a_warning_does_not_push_the_result_out_of_a_full_message():
    room = MESSAGE_LIMIT - len(Message(result={"metrics": {"": 1}}).encode())
    result = {"metrics": {"x" * room: 1}}
    sent = Message(result={**result, "warning": "ScoresDiffer"}).encode()
    assert json.loads(sent)["result"] == result


def test_a_function_that_torch_no_longer_has_is_not_observed(capsys):
    gone = [("torch.moved", "", "f"), ("torch", "Moved", "f"), ("torch", "", "moved")]
    compat.observe_calls(gone, print)
    assert capsys.readouterr().err.count("is off") == 3
    assert not hasattr(torch, "moved")


@pytest.mark.parametrize("other", [{}, {"loss": 0}, {"loss": 1.001}, {"loss": 1, "glossary": 5}])
def test_placeholders_rounding_and_other_metrics_are_no_disagreement(other):
    assert not agreement.has_other_scores([{"loss": 1, "glossary": 1}, other])


@pytest.mark.parametrize("rank", [None, 0, 1, 2, 3])
def test_other_weights_are_noticed_at_any_rank(rank):
    samples = [{"w": np.full(4, 2.0 if number == rank else 1.0)} for number in range(4)]
    assert agreement.has_other_weights(samples) == (rank is not None)


@for_release
def test_a_compiled_step_is_not_compiled_again(tmp_path):
    def script():
        model, optimizer = build()
        step = torch.compile(lambda: optimizer.step(), backend="eager")
        for rnd in rounds(model):
            with torch.compiler.set_stance("fail_on_recompile" if rnd.number > 1 else "default"):
                for batch in BATCHES:
                    model(batch).sum().backward()
                    step()
            rnd.submit(samples=200)

    assert play(script, tmp_path, "Resident").warnings == []


@for_release
@pytest.mark.processes
@pytest.mark.parametrize(
    ("pods", "cases"),
    [("Resident", 5), *(pytest.param(pods, None, marks=for_release) for pods in PODS)],
)
def test_two_ranks_are_told_only_of_their_mistakes(pods, cases, forkrun, tmp_path):
    names = list(habits.ON_TWO_RANKS)[:cases]
    command = [*forkrun(2), habits.__file__, str(tmp_path), pods, *names]
    subprocess.run(command, check=True, timeout=240)
    mistakes = {"no DDP": ["RanksDiffer", "ScoresDiffer"], "seedable": ["SameBatches"]}
    if pods == "PerRound":  # a resident process keeps drawing from its generator
        mistakes["Accelerate"] = ["SameBatches"]
    found = json.loads((tmp_path / "warnings.json").read_text())
    assert found == {name: mistakes.get(name, []) for name in names}
