"""The memory and time of `fedtrain export --merge` for a base with the shapes of Llama 3 8B.

    python -m benchmarks.large_merge [--layers 32] [--folder DIR]

The weights are random, and the adapter of rank 16 is made up. It needs 32 GB on the disk.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil
import torch
from safetensors import safe_open

from benchmarks.gpu_memory.checkpoint import write_checkpoint
from benchmarks.gpu_memory.rows import LLAMA_8B

_SECONDS = 3600
_CHECKED = "model.layers.0.mlp.down_proj"
_FEDTRAIN = (sys.executable, "-m", "fedoperator.cli")
_SCRIPT = """\
import fedtrain, peft, torch, transformers
from fedtrain.hf.config_files import collect_model_files

base = transformers.AutoModelForCausalLM.from_pretrained(fedtrain.base_model(), dtype="auto")
config = peft.LoraConfig(r=16, lora_alpha=16, target_modules="all-linear", init_lora_weights=False)
model = peft.get_peft_model(base, config)
for rnd in fedtrain.rounds(model, files=collect_model_files(model, None)):
    next(one for one in model.parameters() if one.requires_grad).data.mul_(2)
    rnd.submit(samples=1)
"""


def write_base(folder: Path, layers: int) -> None:
    """Drawing eight billion numbers would take minutes, so each file repeats a random stretch."""
    config = LLAMA_8B | {"num_hidden_layers": layers, "architectures": ["LlamaForCausalLM"]}
    write_checkpoint(config | {"dtype": "bfloat16"}, folder, torch.bfloat16)
    torch.manual_seed(0)
    for path in sorted(folder.glob("*.safetensors")):
        stretch = (0.02 * torch.randn(10_000_019)).bfloat16().view(torch.uint8).numpy().tobytes()
        with path.open("r+b") as file:
            file.seek(8 + int.from_bytes(file.read(8), "little"))
            while left := path.stat().st_size - file.tell():
                file.write(stretch[:left])
                file.flush()


def make_adapter(work: Path) -> None:
    """Run one round without steps, so that the model has the digest and fingerprint of its base."""
    (work / "train.py").write_text(_SCRIPT)
    spec = {
        "rounds": 1,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "adapters": {"rank": 16},
        "trainer": {"command": ["python", "train.py"]},
        "participants": [{"name": "north"}],
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = about | {"metadata": {"name": "big"}, "spec": spec}
    (work / "federation.yaml").write_text(json.dumps(document))
    command = [*_FEDTRAIN, "run", "federation.yaml", "--out=out", "--claim=base=base"]
    subprocess.run(command, cwd=work, check=True, timeout=_SECONDS)
    subprocess.run([*_FEDTRAIN, "export", "out", "adapter"], cwd=work, check=True, timeout=_SECONDS)


def measure_merge(work: Path) -> tuple[float, int]:
    """The seconds, and the sum of the peak resident memory of the command's processes."""
    command = [*_FEDTRAIN, "export", "out", "merged", "--merge", "--dtype=bf16", "--base=base"]
    began, peaks = time.monotonic(), {}
    with psutil.Popen(command, cwd=work) as process:
        while process.poll() is None and time.monotonic() < began + _SECONDS:
            for one in (process, *process.children(recursive=True)):
                peaks[one.pid] = max(peaks.get(one.pid, 0), read_peak(one.pid))
            time.sleep(0.1)
        if process.poll() is None:
            process.kill()
    if process.returncode:
        raise RuntimeError(f"the merge ended with {process.returncode}")
    return time.monotonic() - began, sum(peaks.values())


def read_peak(pid: int) -> int:
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except FileNotFoundError, ProcessLookupError:  # It has just ended.
        return 0
    return sum(1024 * int(line.split()[1]) for line in lines if line.startswith("VmHWM:"))


def read_tensor(folder: Path, suffix: str) -> torch.Tensor:
    for path in folder.glob("*.safetensors"):
        with safe_open(path, "pt") as file:
            for name in file.keys():  # noqa: SIM118, it is not a dictionary
                if name.endswith(f"{_CHECKED}.{suffix}"):
                    tensor: torch.Tensor = file.get_tensor(name).float()
                    return tensor
    raise LookupError(f"{folder} has no {_CHECKED}.{suffix}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large_merge", description=__doc__)
    parser.add_argument("--layers", type=int, default=LLAMA_8B["num_hidden_layers"])
    parser.add_argument("--folder", type=Path, help="on the disk to use")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.folder) as name:
        work = Path(name).resolve()
        write_base(work / "base", options.layers)
        make_adapter(work)
        seconds, peak = measure_merge(work)
        size = sum(map(os.path.getsize, (work / "merged").glob("*.safetensors")))
        a, b = (read_tensor(work / "adapter", f"lora_{factor}.weight") for factor in "AB")
        expected = read_tensor(work / "base", "weight") + b @ a
        error = read_tensor(work / "merged", "weight").dist(expected) / expected.norm()
    print(
        f"merged {size / 2e9:.2f} billion weights in {seconds:.0f} s, with {peak / 2**30:.2f} GiB"
    )
    print(f"one matrix differs from W + BA by {error:.2%}, where bf16 rounds by up to 0.39%")


if __name__ == "__main__":
    main()
