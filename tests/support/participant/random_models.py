"""Makes small random torch modules, and trains them in a federation, plain or with wrappers like
DDP and FSDP.

`life` acts as one participant: it publishes a model, trains the model twice, and returns the
digests of the model and the updates. A plain process and any number of ranks with any sharding must
return the same digests. As a program (under torchrun), this file calls `life` for each seed in its
arguments, and rank 0 writes the digests:

    torchrun --nproc-per-node 4 random_models.py FOLDER [failures] SEED ...
"""

import functools
import json
import os
import random
import shutil
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import nn

from fedtrain import rounds
from fedtrain.contract import (
    ROOT_ENV,
    SCRATCH_ENV,
    TASK_ENV,
    ModelRef,
    ParticipantTask,
    Role,
    encode_task,
)
from fedtrain.distributed import sharded_digest
from fedtrain.files import digest, tensorfile
from fedtrain.files.tensorfile import TensorFile
from fedtrain.models import weights
from fedtrain.participant import global_model
from tests.support.digests import digest_file

DTYPES = (torch.float32, torch.bfloat16, torch.float16, torch.float64)
CODECS: tuple[Mapping[str, Any] | None, ...] = (
    None,
    {"name": "BFloat16"},
    {"name": "Int8", "block": 64},
    {"name": "Int4"},
    {"name": "Int2"},
    {"name": "TopK", "fraction": 0.2, "block": 1024},
)
WAYS = ("ddp", "fsdp", "parts", "hsdp", "columns", "mixed", "compiled", "tensor parallel")
Shard = Callable[[nn.Module, int], nn.Module]


class Odd(nn.Module):
    """A module with parameters and buffers of all kinds: tiny, empty, deep, frozen, integer,
    unused.
    """

    def __init__(self, draw: random.Random, dtype: torch.dtype) -> None:
        super().__init__()
        shape = [draw.randint(1, 5) for _ in range(draw.randint(1, 4))]
        self.deep = nn.Parameter(torch.randn(shape).to(dtype))
        self.one = nn.Parameter(torch.randn(1).to(dtype), requires_grad=draw.random() < 0.5)
        self.none = nn.Parameter(torch.zeros(0, 3, dtype=dtype))
        self.wide = nn.Parameter(torch.randn(draw.randint(1, 3), draw.randint(1, 700)).to(dtype))
        self.register_buffer("mask", torch.rand(draw.randint(0, 9)) < 0.5)
        self.register_buffer("count", torch.tensor(draw.randint(-9, 9)))
        self.register_buffer("mean", torch.randn(draw.randint(1, 40), dtype=torch.float32))
        self.register_buffer("forgotten", torch.randn(2), persistent=False)


def module(seed: int, dtype: torch.dtype | None = None) -> nn.Module:
    """A random module; all submodules have one dtype, or each submodule has its own."""
    draw = random.Random(seed)
    torch.manual_seed(seed)
    parts: list[nn.Module] = []
    for _ in range(draw.randint(1, 4)):
        a, b = draw.randint(1, 40), draw.randint(1, 40)
        part = draw.choice([
            lambda a=a, b=b: nn.Linear(a, b, bias=draw.random() < 0.5),
            lambda a=a, b=b: nn.Embedding(a, b),
            lambda a=a: nn.BatchNorm1d(a),
            lambda a=a, b=b: nn.Conv2d(a % 5 + 1, b % 7 + 1, 3).to(
                memory_format=draw.choice([torch.channels_last, torch.contiguous_format])
            ),
        ])()  # fmt: skip
        parts.append(part.to(dtype or draw.choice(DTYPES)))
    parts.append(Odd(draw, dtype or draw.choice(DTYPES)))
    model = nn.Sequential(*parts)
    if draw.random() < 0.5:
        size = draw.randint(1, 30)
        model.embed = nn.Embedding(size, 8)
        model.head = nn.Linear(8, size)
        model.head.weight = model.embed.weight
    return model


def plain(model: nn.Module, seed: int) -> nn.Module:
    return model


def life(
    root: Path, seed: int, shard: Shard = plain, dtype: torch.dtype | None = None
) -> list[str]:
    """The digests of the published model, of two updates, and of the values that the codec has left
    out, if any.
    """
    draw, codec = random.Random(seed), CODECS[(seed + seed // len(WAYS)) % len(CODECS)]
    exchange, scratch = root / "exchange", root / "scratch"
    os.environ |= {ROOT_ENV: str(exchange), SCRATCH_ENV: str(scratch)}

    def perform(role: Role, number: int, output: str, **more: Any) -> None:
        fields = {"training": "laws", "uid": "0123-4567", "participant": "north", "attempt": 1}
        task = ParticipantTask(role=role, round=number, output=output, seed=seed, **fields, **more)
        os.environ[TASK_ENV] = encode_task(task)

    perform(Role.INIT, 0, "global/0/1")
    assert list(rounds(shard(module(seed, dtype), seed))) == []
    told = [json.loads((exchange / "global/0/1/manifest.json").read_text())["digest"]]
    for number in (1, 2):
        base = f"global/{number - 1}/1"
        output = f"updates/north/{number}/1"
        ref = ModelRef(path=base, digest=told[0])
        perform(Role.TRAIN, number, output, model=ref, codec=codec, proximal=0.1)
        model = shard(module(seed, dtype), seed)
        with torch.no_grad():
            for tensor in [*model.parameters(), *model.buffers()]:
                tensor.zero_()
        before = {name: layout(tensor) for name, tensor in named(model).items()}
        for rnd in rounds(model):
            after = named(model)
            assert {name: layout(tensor) for name, tensor in after.items()} == before
            assert_loaded(after, exchange / base)
            train(model, draw.randint(0, 2**31))
            rnd.proximal_term()
            rnd.submit(samples=1)
        told.append(json.loads((exchange / output / "receipt.json").read_text())["digest"])
        with TensorFile.open(exchange / output / "update.safetensors") as file:
            assert digest_file(file) == told[-1]
        if number == 1 and rank() == 0:
            accept(exchange, base)
        meet()
    kept = scratch / "laws-0123-456/north/state/2-1/residual.safetensors"
    if kept.exists():
        with TensorFile.open(kept) as file:
            told.append(digest_file(file))
    return told


def train(model: nn.Module, seed: int) -> None:
    """Change every tensor by random values, which are the same for any sharding.

    Buffers differ between ranks; the update holds rank 0's buffers.
    """
    generator = torch.Generator().manual_seed(seed)
    parameters = set(model.parameters())
    with torch.no_grad():
        for tensor in [*model.parameters(), *model.buffers()]:
            noise = torch.randn(tensor.shape, generator=generator)
            if tensor not in parameters:
                noise = (10 * noise).round() + rank()
            change = noise.to(tensor.dtype).to(tensor.device)
            if hasattr(tensor, "full_tensor"):
                mine = distributed(change, tensor.device_mesh, tensor.placements)
                tensor.to_local().add_(mine.to_local())
            elif tensor.dtype == torch.bool:
                tensor.logical_xor_(change)
            else:
                tensor.add_(change)


def assert_loaded(tensors: Mapping[str, Any], base: Path) -> None:
    """Check that the model holds the published values, bit for bit in the model's own dtype."""
    aliases = {
        alias: spec["name"]
        for spec in json.loads((base / "schema.json").read_text())["tensors"]
        for alias in spec["aliases"]
    }
    with TensorFile.open(base / "model.safetensors") as file:
        for name, tensor in tensors.items():
            value = torch.from_numpy(file.read(aliases.get(name, name)))
            wanted = value.view(tensor.shape).to(tensor.dtype)
            whole = tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor
            assert torch.equal(whole.cpu(), wanted), name


def named(model: nn.Module) -> dict[str, Any]:
    """The model's tensors by published name, without the prefixes that wrappers add to names."""
    return {
        name.replace("_orig_mod.", "").replace("module.", ""): value.detach()
        for name, value in model.state_dict(keep_vars=True).items()
    }


def layout(tensor: Any) -> Any:
    """The properties of a tensor, such as its address and dtype, that must stay the same when
    fedtrain loads values into it.
    """
    local = tensor.to_local() if hasattr(tensor, "full_tensor") else tensor
    placements = getattr(tensor, "placements", None)
    return local.data_ptr(), tensor.dtype, tensor.device, tensor.stride(), placements


def accept(exchange: Path, base: str) -> None:
    """Publish a copy of the model for round 1, with this participant's update accepted."""
    shutil.copytree(exchange / base, exchange / "global/1/1")
    path = exchange / "global/1/1/manifest.json"
    manifest = json.loads(path.read_text()) | {"round": 1, "last_accepted": {"north": (1, 1)}}
    path.write_text(json.dumps(manifest))


def small_tiles(nbytes: int, replace: Callable[[Any, str, Any], None] = setattr) -> None:
    """Hash tensors in such small tiles that one rank's rows end within a tile, as they do in large
    models.
    """
    for where in (digest, sharded_digest, global_model, tensorfile):
        replace(where, "TILE_BYTES", nbytes)
    for where in (global_model, weights):
        replace(where, "TILE", 5)


def rank() -> int:
    return dist.get_rank() if dist.is_initialized() else 0


def meet() -> None:
    if dist.is_initialized():
        dist.barrier()


def distributed(whole: torch.Tensor, mesh: Any, placements: Any) -> Any:
    """A DTensor made from a tensor that every rank has, without communication."""
    from torch.distributed.tensor import DTensor, Replicate

    replicas = DTensor.from_local(whole, mesh, [Replicate()] * mesh.ndim, run_check=False)
    return replicas.redistribute(placements=placements)


def sharded(model: nn.Module, seed: int) -> nn.Module:
    """The model, wrapped in DDP or sharded; the seed decides in which way."""
    from torch.distributed import fsdp, tensor
    from torch.distributed.tensor.parallel import ColwiseParallel, parallelize_module

    world, (line, square) = dist.get_world_size(), meshes(dist.get_world_size())
    way = WAYS[seed % len(WAYS)]
    if way == "ddp":
        return nn.parallel.DistributedDataParallel(model)
    if way == "mixed":
        return _mixed(model, line, square, random.Random(seed))
    _contiguous(model)
    tied = getattr(model, "embed", None), getattr(model, "head", None)
    parts = [part for part in model.children() if part not in tied]
    # Apply FSDP on top of tensor parallelism, so that no rank has consecutive rows
    if way == "tensor parallel":
        for part in parts:
            if isinstance(part, nn.Linear):
                parallelize_module(part, square["shards"], ColwiseParallel())
        fsdp.fully_shard(model, mesh=square["replicas"])
        return model
    options: dict[str, Any] = {"mesh": square if way == "hsdp" else line}
    if way == "columns":
        options["shard_placement_fn"] = lambda p: tensor.Shard(
            1 if p.ndim > 1 and p.shape[1] % world == 0 else 0
        )
    for part in parts if way in ("parts", "hsdp") else ():
        fsdp.fully_shard(part, **options)
    fsdp.fully_shard(model, **options)
    return torch.compile(model) if way == "compiled" else model


@functools.cache
def meshes(world: int) -> tuple[Any, Any]:
    """A device mesh with all ranks in one row, and a device mesh with the ranks in two rows."""
    from torch.distributed.device_mesh import init_device_mesh

    names = ("replicas", "shards")
    square = init_device_mesh("cpu", (2, world // 2), mesh_dim_names=names)
    return init_device_mesh("cpu", (world,)), square


def sharded_by_rows(model: nn.Module) -> nn.Module:
    """Shard the model by fully_shard with its default settings."""
    from torch.distributed import fsdp

    _contiguous(model)
    fsdp.fully_shard(model)
    return model


def _contiguous(model: nn.Module) -> None:
    for parameter in model.parameters():  # FSDP accepts only contiguous parameters
        parameter.data = parameter.data.contiguous()


def _mixed(model: nn.Module, line: Any, square: Any, draw: random.Random) -> nn.Module:
    """Give each parameter its own placements; some parameters stay unsharded."""
    from torch.distributed.tensor import Replicate, Shard

    # Remember each new parameter, so that tied parameters stay tied
    made: dict[nn.Parameter, nn.Parameter] = {}
    for part in model.modules():
        for name, parameter in list(part._parameters.items()):
            if parameter is None:
                continue
            if parameter not in made:
                places = [Replicate(), Shard(0), Shard(parameter.ndim - 1)]
                mesh = draw.choice([line, square])
                placements = [draw.choice(places) for _ in range(mesh.ndim)]
                cut = distributed(parameter.detach().contiguous(), mesh, placements)
                made[parameter] = nn.Parameter(cut, requires_grad=parameter.requires_grad)
                if draw.random() < 0.1:
                    made[parameter] = parameter
            part._parameters[name] = made[parameter]
    return model


def main() -> None:
    folder, words = Path(sys.argv[1]), sys.argv[2:]
    dist.init_process_group("gloo")
    if "failures" in words:
        from tests.support.participant.failing_ranks import failures

        words.remove("failures")
        said = failures(folder / "failures")
        (folder / f"failures-{rank()}.json").write_text(json.dumps(said))
    small_tiles(64)
    told = {seed: life(folder / seed, int(seed), sharded) for seed in words}
    if rank() == 0:
        (folder / "told.json").write_text(json.dumps(told))
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
