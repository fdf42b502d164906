"""Passes over LoRA adapters, in which one thread reads both factors of a layer, A and B.

`ProductPass` sums the products B·A if `adapters.aggregation` is Product, and reports how far the
new model's B·A is from the exact weighted sum. For the other aggregations, `ResidualPass` measures
that. Each thread holds one layer's factors from all updates in memory, which is (out + in) · r
numbers for each.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from fedtrain.aggregation.lora import svd
from fedtrain.aggregation.reduce.passes import Pass
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.stream import check_finite
from fedtrain.aggregation.reduce.update_reader import BufferPool, UnitReader, Update
from fedtrain.aggregation.storage.reader import GlobalModel
from fedtrain.aggregation.storage.tile_hashes import TileHasher
from fedtrain.aggregation.work_units import EncodedTensor, Unit, plan_encoding, split_pieces
from fedtrain.files.codecs import Codec
from fedtrain.files.layout import Array
from fedtrain.files.lora_pairs import Pair, narrow_schema
from fedtrain.files.schema import TensorSpec
from fedtrain.files.tensorfile import TensorWriter, bytes_of

PIECE = 128 * 1024
MAX_PRODUCT_NORM = 2.0**100
"""Limit on the Frobenius norm of one layer's B·A, which keeps sums well within fp32.

Otherwise a participant could make the model infinite with factors whose values are all acceptable.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Factors:
    """The inputs and the output file of a pass over LoRA factors.

    Attributes:
        ranks: The rank of each update's adapter, or None for the global model's rank.
        weights: The updates' weights n_k / n, which sum to 1.
    """

    codec: Codec | None
    base: GlobalModel
    updates: Sequence[Update]
    ranks: Sequence[int | None]
    weights: Sequence[float]
    model_file: TensorWriter

    def read_base(self, spec: TensorSpec) -> Array:
        """Read a tensor of the current global model, in fp32 and in its shape."""
        out = np.empty(math.prod(spec.shape), np.float32)
        self.base.read_into(spec.name, 0, out)
        return out.reshape(spec.shape)

    def update_layouts(self) -> list[Mapping[str, EncodedTensor]]:
        """For each update: tensor of the model → the update file's tensors that encode it."""
        layouts = {}
        for rank in set(self.ranks):
            tensors = plan_encoding(narrow_schema(self.base.schema, rank), self.codec)
            layouts[rank] = {tensor.spec.name: tensor for tensor in tensors}
        return [layouts[rank] for rank in self.ranks]


class PairPass(Pass[Pair]):
    """A pass over the pairs of factors that this shard owns."""

    def __init__(self, owned: Sequence[Pair], factors: Factors, findings: ReportBuilder) -> None:
        super().__init__(owned, factors.updates, findings)
        self.factors = factors
        self._layouts = factors.update_layouts()

    def read_trained(
        self, position: int, spec: TensorSpec, base: Array, buffers: BufferPool
    ) -> tuple[Array, UnitReader | None]:
        """Return a factor as a participant trained it (base + delta), and the delta's reader.

        The factor is fp64 with this update's rank, and meaningless if the update is invalid. A
        frozen tensor has no reader.
        """
        tensor = self._layouts[position].get(spec.name)
        if tensor is None:
            return as_matrix(base), None
        unit = Unit(tensor, 0, tensor.count)
        reader = UnitReader(unit, [self.updates[position]], buffers, self.findings)
        shape = tensor.spec.shape
        flat = base[: shape[0], : shape[1]].astype(np.float64).reshape(-1)
        for start, stop in split_pieces(unit, PIECE):
            for _, value in reader.read_values(start, stop):
                flat[start:stop] += value
        return as_matrix(flat.reshape(shape)), reader


class ProductPass(PairPass):
    """Writes the weighted sum of all products B·A, cut to the model's rank, into the next model."""

    def process(self, number: int, pair: Pair, buffers: BufferPool) -> None:
        specs = pair.a, pair.b
        base = {spec.name: self.factors.read_base(spec) for spec in specs}
        squares: dict[str, list[float]] = {spec.name: [] for spec in specs}
        terms: list[svd.Term] = []
        for position, weight in enumerate(self.factors.weights):
            if self.interrupted:
                return
            read = [self.read_trained(position, spec, base[spec.name], buffers) for spec in specs]
            for spec, (_, reader) in zip(specs, read, strict=True):
                assert reader is not None, "Product has no frozen tensors"
                reader.record_hashes()
                reader.evict()
                squares[spec.name] += reader.squares
            (a, _), (b, _) = read
            if np.linalg.norm(a) * np.linalg.norm(b) > MAX_PRODUCT_NORM:
                message = (
                    f"the product of {pair.a.name[:80]!a} and its B is above {MAX_PRODUCT_NORM:.1e}"
                )
                candidate = self.updates[position].candidate
                at = self.factors.base.schema.tensors.index(pair.a), 0
                self.findings.reject(candidate, "TooLarge", message, at)
            terms.append((weight, *_add_remaining(b, a, base[pair.b.name], base[pair.a.name])))
        for spec in specs:
            tiles = TileHasher(self.findings.algorithm)
            tiles.update(bytes_of(base[spec.name]))
            self.findings.add_hashes("base", spec.name, 0, tiles.finish())
            self.findings.add_measurements(spec.name, 0, squares[spec.name])
        if self.findings.has_rejections:
            return
        b, a, residual = svd.sum_products(terms, as_matrix(base[pair.a.name]))
        self.findings.add_residual(pair.a.name, *residual)
        for spec, factor in ((pair.a, a), (pair.b, b)):
            flat = factor.astype(np.float32).reshape(-1)
            check_finite(flat, spec.name)
            self.factors.model_file.write(spec.name, 0, flat)


class ResidualPass(PairPass):
    """Measures ‖W − Σ wᵢ Bᵢ Aᵢ‖ and ‖Σ wᵢ Bᵢ Aᵢ‖ for each pair's product W in the new model."""

    def process(self, number: int, pair: Pair, buffers: BufferPool) -> None:
        specs = pair.a, pair.b
        base = {spec.name: self.factors.read_base(spec) for spec in specs}
        terms: list[svd.Term] = []
        for position, weight in enumerate(self.factors.weights):
            if self.interrupted:
                return
            a, b = (
                self.read_trained(position, spec, base[spec.name], buffers)[0] for spec in specs
            )
            terms.append((weight, *_add_remaining(b, a, base[pair.b.name], base[pair.a.name])))
        if self.findings.has_rejections:  # an update was changed after it was summed
            return
        a, b = (self._read_written(spec) for spec in specs)
        self.findings.add_residual(pair.a.name, *svd.residual_norms(b, a, terms))

    def _read_written(self, spec: TensorSpec) -> Array:
        out = np.empty(math.prod(spec.shape), np.float32)
        self.factors.model_file.read_back(spec.name, out)
        return as_matrix(out.reshape(spec.shape))


def _add_remaining(b: Array, a: Array, global_b: Array, global_a: Array) -> tuple[Array, Array]:
    """Complete the factors of a lower rank with the global model's further directions.

    The participant has left those as they are. Counted as zero, they would shrink by its weight in
    every round, which arXiv 2602.13486 calls rank collapse.
    """
    rank = len(a)
    if rank == len(global_a):
        return b, a
    return (
        np.hstack([b, as_matrix(global_b)[:, rank:]]),
        np.vstack([a, as_matrix(global_a)[rank:]]),
    )


def as_matrix(factor: Array) -> Array:
    """Reshape a factor A to (rank, in), or a factor B to (out, rank), even for convolutions."""
    return factor.reshape(len(factor), -1)
