"""FLARE's quantization filters, for a machine without a GPU.

For 8 and 4 bits, FLARE moves each tensor to a GPU, although bitsandbytes also runs on a CPU. With
`Tensor.cuda` doing nothing, FLARE's own code runs and sends the same bytes.
"""

import torch
from nvflare.app_opt.pt.quantization.dequantizer import ModelDequantizer
from nvflare.app_opt.pt.quantization.quantizer import ModelQuantizer

if not torch.cuda.is_available():
    torch.Tensor.cuda = lambda tensor: tensor


class Quantizer(ModelQuantizer):
    """Makes FLARE import this module wherever it quantizes."""


class Dequantizer(ModelDequantizer):
    """Makes FLARE import this module wherever it dequantizes."""
