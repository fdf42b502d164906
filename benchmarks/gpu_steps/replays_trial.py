"""replays.py MODEL [private] [generate] [nf4]: a private step and generating, with graphs and without."""
import fcntl, json, os, sys, time, traceback
from pathlib import Path
from unittest import mock
import torch, transformers, peft
from benchmarks.private_step import TASK, LocalSteps, MutationCheck, Patients, PrivateLoop, ModelRunner, SFT, SFTSettings, TaskContext, Row, replace_missing_parts
from fedtrain.recipes.sft.generation import Generator
from dataclasses import replace
W, name = Path(os.environ["W"]), sys.argv[1]
TINY = name == "tiny"
tok = transformers.AutoTokenizer.from_pretrained(W / name)
records = []
for line in (W / "qa/train.jsonl").read_text().splitlines()[:256]:
    prompt, completion = (json.loads(line)[key] for key in ("prompt", "completion"))
    head = tok.apply_chat_template([{"role": "user", "content": prompt}], add_generation_prompt=True, return_dict=False)
    ids = [*head, *tok(completion)["input_ids"], 2][: 60 if TINY else 2048]
    records.append({"input_ids": ids, "labels": [-100] * len(head) + ids[len(head):], "head": head})
heads = [one.pop("head") for one in records]
lock = open(W / "gpu.lock", "w"); fcntl.flock(lock, fcntl.LOCK_EX)
def clock(function):
    torch.cuda.synchronize(); start = time.perf_counter(); result = function(); torch.cuda.synchronize()
    return time.perf_counter() - start, result
def profile(function, n=28):
    with torch.profiler.profile(activities=[torch.profiler.ProfilerActivity.CUDA]) as p:
        function(); torch.cuda.synchronize()
    kernels = [one for one in p.key_averages() if one.device_type.name == "CUDA"]
    print(f"PROFILE {sum(one.self_device_time_total for one in kernels) / 1e3:.0f} ms in {sum(one.count for one in kernels)} kernels")
    for one in sorted(kernels, key=lambda one: -one.self_device_time_total)[:n]:
        print(f"PROFILE {one.self_device_time_total / 1e3:8.2f} ms {one.count:6} {one.key[:170]}")
settings = SFTSettings.parse(["--lora"], {"maxLength": 64 if TINY else 2048} | ({"quantization": "NF4"} if "nf4" in sys.argv else {}))
with replace_missing_parts({}, Row(title="", config={})):
    runner = ModelRunner(SFT(W / name, settings, TaskContext(task=TASK), rank=16, bf16=True), bf16=True)
model = runner.recipe.model
for key, one in model.named_parameters():
    "lora_B" in key and one.data.normal_(std=0.002)
def generate():
    model.eval()
    torch.backends.cuda.enable_cudnn_sdp(False)
    N, T = (4, 20) if TINY else (100, 128)
    prompts = heads[:N]
    generator = Generator(model, T, stops_early=True, may_fill_gpu=True, may_share_prefix=True)
    with runner.autocast():
        first, answers = clock(lambda: generator.generate(prompts))
        again, _ = clock(lambda: generator.generate(prompts))
    inputs = generator.begin(prompts); inputs.pop("position_ids")
    options = dict(max_new_tokens=T, do_sample=False, use_cache=True, pad_token_id=0)
    theirs, found = clock(lambda: model.generate(**inputs, **options))
    same = [next((at for at, (a, b) in enumerate(zip(x, y)) if a != b), len(x)) for x, y in zip(answers, found[:, -T:].tolist())]
    print(f"RESULT generate {N}x{T}: first {first:.2f} s, again {again:.2f} s, Transformers {theirs:.2f} s; {sum(map(len, answers))} tokens, equal prefix {sum(same) / N:.0f}")
    if "eager" in sys.argv:
        with runner.autocast(), mock.patch.object(generator, "_may_replay", False):
            print(f"RESULT generate without graphs {clock(lambda: generator.generate(prompts))[0]:.2f} s")
    torch.backends.cuda.enable_cudnn_sdp(not TINY)
def private():
    B = 3 if TINY else 32
    loop = PrivateLoop(runner, TASK)
    trained = {key: one for key, one in model.named_parameters() if one.requires_grad}
    seconds, _ = clock(lambda: loop.passes.rehearse(settings))
    steps = LocalSteps(model, loop.optimizer, meter=mock.Mock(line=mock.Mock(rate=1.0, steps=9, noise=1.0, batch=B)), patients=Patients(None, B, runner.ranks), mutations=MutationCheck(model, lambda: trained), ranks=runner.ranks)
    steps.vector = loop.passes.vector
    model.train()
    for group in loop.optimizer.param_groups: group["lr"] = 1e-5
    steps.finish()
    noise, _ = clock(steps.finish)
    def run(first, count):
        some = records[first * B : (first + count) * B]
        spent = [clock(lambda: loop._take_step(mock.Mock(), steps, some[at * B :][:B]))[0] for at in range(count)]
        return f"{sum(len(one['input_ids']) for one in some) / sum(spent):,.0f} tokens/s, steps {[round(x, 2) for x in spent]}"
    print(f"RESULT private: rehearsal {seconds:.1f} s, empty step {noise:.2f} s, {run(0, 5)}, failures {loop.failures.kinds}, reserved {torch.cuda.memory_reserved() / 2**30:.1f}")
    def gradient(at): return torch.cat([one.flatten() for one in loop.passes._differentiate([records[at]], None)[0]])
    a = [gradient(at) for at in range(8)]; b = [gradient(at) for at in reversed(range(8))][::-1]
    if "profile" in sys.argv:
        profile(lambda: [gradient(at) for at in range(4)])
        import cProfile, pstats
        with cProfile.Profile() as p: run(1, 1)
        pstats.Stats(p).sort_stats("cumtime").print_stats(28)
    loop.passes._choices = replace(loop.passes._choices, graphs=None)
    print("RESULT equal bits", [torch.equal(x, y) for x, y in zip(a, b)], "eager off by", [round(float(gradient(at).dist(a[at]) / a[at].norm()), 4) for at in range(3)], [len(one["input_ids"]) for one in records[:8]])
    if "eager" in sys.argv:
        from fedtrain.privacy.dpsgd import mechanism, randomness
        print("RESULT private without graphs:", run(0, 1), "noise on the CPU", clock(lambda: [mechanism.add_noise(torch.zeros(one.shape), 1.0, steps._noise) for one in trained.values()])[0])
for part in (generate, private):
    if part.__name__ in sys.argv:
        try: part()
        except Exception: traceback.print_exc()
sys.stdout.flush(); os._exit(0)
