"""The private names of other libraries that fedtrain uses, and the versions that it supports.

No other module spells such a name. A library may rename one in any release, after which assigning
to it would succeed without any effect, so each access checks that the name exists. This module
imports none of the libraries.
"""

import functools
import importlib
import inspect
import re
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from fedtrain.errors import ContractError
from fedtrain.log import log

OLDEST = {
    "accelerate": "1.15",
    "huggingface_hub": "2.4",
    "peft": "0.22",
    "sentence_transformers": "6",
    "torch": "2.15",
    "transformers": "5.24",
    "trl": "1.20",
}
"""The oldest tested version of each library. pip enforces these only for fedtrain's extras."""


@dataclass(frozen=True)
class PrivateName[T]:
    """A private attribute of a library's objects, or of `module` if that is given."""

    library: str
    name: str
    module: str = ""

    def get(self, owner: object) -> T:
        """Raises ContractError (LibraryUnsupported) if `owner` lacks the attribute."""
        try:
            value: T = getattr(owner, self.name)
        except AttributeError as error:
            raise self._explain_absence() from error
        return value

    def set(self, owner: object, value: T) -> None:
        """Replace the attribute's value; raises like `get`."""
        self.get(owner)
        setattr(owner, self.name, value)

    def find(self, owner: object) -> T | None:
        """The value or None, for an attribute that only some objects have."""
        return getattr(owner, self.name, None)

    def load(self) -> T:
        """Import the name from its module; raises like `get`."""
        return self.get(self.import_module())

    def import_module(self) -> object:
        """The module that has the name; raises like `get`."""
        path = f"{self.library}.{self.module}"
        try:
            return sys.modules.get(path) or importlib.import_module(path)
        except ModuleNotFoundError as error:
            raise self._explain_absence() from error

    def _explain_absence(self) -> ContractError:
        return ContractError(
            "LibraryUnsupported",
            f"{self.library} {_get_version(self.library)} has no {self.name}, which fedtrain "
            f"needs; install {self.library} {OLDEST[self.library]}, or upgrade fedtrain",
        )


# Tensors, modules and optimizers
VERSION_COUNTER = PrivateName[int]("torch", "_version")
BACKWARD_HOOKS = PrivateName[Any]("torch", "_backward_hooks")
ACCUMULATION_HOOKS = PrivateName[Any]("torch", "_post_accumulate_grad_hooks")
BACKWARD_PRE_HOOKS = PrivateName[Any]("torch", "_backward_pre_hooks")
FORWARD_HOOKS = PrivateName[Any]("torch", "_forward_hooks")
FORWARD_PRE_HOOKS = PrivateName[Any]("torch", "_forward_pre_hooks")
MODULE_HOOKS = FORWARD_PRE_HOOKS, FORWARD_HOOKS, BACKWARD_PRE_HOOKS, BACKWARD_HOOKS
PARAMETERS = PrivateName[dict[str, Any]]("torch", "_parameters")
BUFFERS = PrivateName[dict[str, Any]]("torch", "_buffers")
NON_PERSISTENT_BUFFERS = PrivateName[set[str]]("torch", "_non_persistent_buffers_set")
CHILDREN = PrivateName[dict[str, Any]]("torch", "_modules")
COMPILED_MODULE = PrivateName[Any]("torch", "_orig_mod")
FSDP_MODULE = PrivateName[Any]("torch", "_fsdp_wrapped_module")
CHECKPOINTED_MODULE = PrivateName[Any]("torch", "_checkpoint_wrapped_module")
OPTIMIZER_HAS_STEPPED = PrivateName[bool]("torch", "_opt_called")
NORM_BASE = PrivateName[Any]("torch", "_NormBase", "nn.modules.batchnorm")
HAS_STORAGE = PrivateName[Any]("torch", "_has_storage", "_C")
HAS_AVX512_BF16 = PrivateName[Any]("torch", "_is_avx512_bf16_supported", "cpu")
HAS_AMX = PrivateName[Any]("torch", "_is_amx_tile_supported", "cpu")
DYNAMO = PrivateName[Any]("torch", "_dynamo")
SOFTMAX_BACKWARD = PrivateName[Any]("torch", "_softmax_backward_data")
WORKER_SIGNALS = PrivateName[Any](
    "torch", "_set_worker_signal_handlers", "utils.data._utils.signal_handling"
)

# Pretrained models and their files
ATTENTION = PrivateName[str]("transformers", "_attn_implementation")
BLOCK_CLASSES = PrivateName[Any]("transformers", "_no_split_modules")
FLOAT32_MODULES = PrivateName[Any]("transformers", "_keep_in_fp32_modules_strict")
HAS_ADAPTER = PrivateName[bool]("transformers", "_hf_peft_config_loaded")
PLAN_DTYPES = PrivateName[Any]("transformers", "_get_dtype_plan")
RAISE_IF_MISSING = PrivateName[bool]("transformers", "_raise_exceptions_for_missing_entries")
WEIGHT_CONVERSIONS = PrivateName[Any]("transformers", "_weight_conversions")
GET_MODEL_CONFIG = PrivateName[Any]("sentence_transformers", "_get_model_config")
CREATE_HUB_CLIENT = PrivateName[Any]("huggingface_hub", "default_client_factory", "utils._http")

# A script's Trainer
FIRST_STEP = PrivateName[int]("transformers", "_initial_global_step")
LAST_LOGGED_STEP = PrivateName[int]("transformers", "_globalstep_last_logged")
OWNS_SCHEDULER = PrivateName[bool]("transformers", "_created_lr_scheduler")
TRAIN_BATCH_SIZE = PrivateName[int]("transformers", "_train_batch_size")
GET_SAMPLER = PrivateName[Any]("transformers", "_get_train_sampler")
INNER_LOOP = PrivateName[Any]("transformers", "_inner_training_loop")
PREPARE_INPUTS = PrivateName[Any]("transformers", "_prepare_inputs")
REMOVE_COLUMNS = PrivateName[Any]("transformers", "_remove_unused_columns")
WRAP_COLLATOR = PrivateName[Any]("transformers", "_get_collator_with_removed_columns")
PREPARE_DATASET = PrivateName[Any]("trl", "_prepare_dataset")
ROLLOUTS = PrivateName[Any]("trl", "_buffered_inputs")
ROLLOUT_STEP = PrivateName[int]("trl", "_step")
VLLM_WEIGHTS_STEP = PrivateName[int]("trl", "_last_loaded_step")
IS_PREPARED = PrivateName[bool]("accelerate", "_is_accelerate_prepared")
PREPARED_LOADERS = PrivateName[list[Any]]("accelerate", "_dataloaders")
PREPARED_MODELS = PrivateName[list[Any]]("accelerate", "_models")

# Lightning Fabric holds a model under both names. fedtrain only meets them in names of tensors.
_FABRIC_MODULES = ("_forward_module", "_original_module")

ENCODE_STEPS = (
    *("__call__", "encode", "_encode_plus", "_convert_encoding"),
    *("_get_padding_truncation_strategies", "set_truncation_and_padding"),
)
"""The methods of a tokenizer between a call and its backend."""
SWITCH_TO_INPUT = "_switch_to_input_mode"
"""A method with which a tokenizer for translations changes its backend before a call."""

# Functions for which torch has no hook, as (module, class or "", function)
SAMPLER_PASSES = [
    ("torch.utils.data", name, "__iter__")
    for name in ("DistributedSampler", "RandomSampler", "WeightedRandomSampler")
]
SCHEDULER_STEPS = [
    ("torch.optim.lr_scheduler", name, "step")
    for name in ("LRScheduler", "ReduceLROnPlateau", "CosineAnnealingWarmRestarts")
]
SPLIT_ORDERS = [("torch.utils.data.dataset", "", "randperm")]  # only `random_split` calls it


def prefer_fork() -> None:
    """On Linux, make pools and DataLoaders fork their workers, unless the script chooses `spawn`.

    With Python's default, each worker would run the script's top level again, and would not wait
    for the rank's checkpoint at a SIGTERM. That default cannot be told from a script's choice,
    because a library's first lock, such as a progress bar's, fixes it.
    """
    import multiprocessing  # `Dataset.map` pickles this module, and could not with a lazy name.

    if sys.platform == "linux":
        # Only the default changes, because a script may call `set_start_method` only once.
        default: Any = multiprocessing.context._default_context
        default._default_context = multiprocessing.get_context("fork")
        if multiprocessing.get_start_method(allow_none=True) == "forkserver":
            multiprocessing.set_start_method(None, force=True)


def observe_calls(functions: Iterable[tuple[str, str, str]], hook: Callable[..., Any]) -> None:
    """Call `hook(result, *args, **kwargs)` after each call of `functions`, from now on.

    As with torch's own hooks, a value other than None replaces the result. A function that the
    imported library no longer has is left out.
    """
    for module, kind, name in functions:
        owner: Any = sys.modules.get(module)
        if kind:
            owner = getattr(owner, kind, None)
        function = getattr(owner, "__dict__", {}).get(name)
        if inspect.isfunction(function) or inspect.isbuiltin(function):
            setattr(owner, name, _add_hook(function, hook))
        else:
            log(f"a check of the script is off, because {name} of {kind or module} has changed")


def _add_hook(function: Callable[..., Any], hook: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        result = function(*args, **kwargs)
        replacement = hook(result, *args, **kwargs)
        return result if replacement is None else replacement

    return call


def require_version(library: str, version: str, fault: str) -> None:
    """Refuse work that the imported `library` gets wrong before `version`.

    Raises ContractError (LibraryUnsupported), whose message says that the library does `fault`.
    """
    if _is_older(library, version):
        message = f"{library} {_get_version(library)} {fault}"
        raise ContractError("LibraryUnsupported", f"{message}; install '{library}>={version}'")


def strip_fabric(name: str) -> str:
    """A tensor's name as in `state_dict()`, without the parts that Lightning Fabric adds."""
    return ".".join(part for part in name.split(".") if part not in _FABRIC_MODULES)


def repair_llama4(model: Any) -> None:
    """Let a multimodal Llama 4 run with Transformers 5.24.0, where it reads a missing output."""
    if model.config.model_type == "llama4" and _is_older("transformers", "5.25"):
        outputs: Any = sys.modules["transformers.modeling_outputs"]
        outputs.MoeCausalLMOutputWithPast.image_outputs = None


def warn_of_old_versions() -> None:
    """Name the imported libraries that are older than tested. Most programs work with them."""
    for library, oldest in OLDEST.items():
        if _is_older(library, oldest):
            found = f"{library} {_get_version(library)}"
            log(f"fedtrain is not tested with {found}; install '{library}>={oldest}'")


def _get_version(library: str) -> str:
    return str(getattr(sys.modules.get(library), "__version__", ""))


def _is_older(library: str, version: str) -> bool:
    found, wanted = (
        [int(number) for number in re.findall(r"\d+", text)[:2]]
        for text in (_get_version(library), version)
    )
    return bool(found) and found < wanted
