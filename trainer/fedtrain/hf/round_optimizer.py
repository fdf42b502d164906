"""Gives a Trainer's existing optimizer the hyperparameters that its arguments have now.

The optimizer cannot be replaced in a round, because `rounds` resets, restores and saves this very
object. If the Trainer has built it, the Trainer builds a second one to copy the values from, so
parameter groups and subclasses behave as they do when the arguments are set from the start.
"""

from typing import Any

from transformers import Trainer

from fedtrain.checkpoint.optimizer_tensors import get_hyperparameters

Groups = list[dict[str, Any]]

_KEYS = {
    "learning_rate": "lr",
    "weight_decay": "weight_decay",
    "adam_beta1": "betas",
    "adam_beta2": "betas",
    "adam_epsilon": "eps",
}
"""An argument → its key in the parameter groups of a torch optimizer."""
OPTIMIZER_ARGUMENTS = frozenset({*_KEYS, "optim", "optim_args", "optim_target_modules"})
_HOOKED = ("lomo", "layerwise")
"""Optimizers that add hooks to the model when they are built, and step in them."""
_REBUILD = "because the optimizer exists already: pass it to the constructor"


class OptimizerSettings:
    """Follows the optimizer's arguments of a trainer, from before it builds its optimizer."""

    def __init__(self, trainer: Trainer) -> None:
        self._trainer: Any = trainer
        self._is_own = not (trainer.optimizer is None and trainer.optimizer_cls_and_kwargs is None)
        self._initial = self._read_arguments()
        self._watched: dict[str, Any] = {}
        self._optimizer: Any = None
        self._groups: Groups = []

    def watch(self) -> None:
        """Remember the optimizer and its arguments before the script changes them."""
        args = self._trainer.args
        for name in _KEYS if self._is_own else ():
            # The script's optimizer may differ from the arguments, so assigning the value that an
            # argument has already is a change too. A new object lets `list_assigned` see that.
            setattr(args, name, float(repr(float(getattr(args, name)))))
        self._watched = self._read_arguments()
        self._optimizer = self._trainer.optimizer
        self._groups = [] if self._optimizer is None else get_hyperparameters(self._optimizer)

    def list_assigned(self) -> set[str]:
        """The arguments of the script's own optimizer that were assigned since `watch`."""
        now = self._read_arguments()
        return {name for name in _KEYS if self._is_own and now[name] is not self._watched[name]}

    def apply(self, changed: set[str]) -> dict[str, str]:
        """Apply the changed arguments, or return why some of them would have no effect."""
        names = changed & OPTIMIZER_ARGUMENTS
        optimizer = self._trainer.optimizer
        if not names or optimizer is None or optimizer is not self._optimizer:
            return {}  # the script has replaced the optimizer, or lets train() build another
        current = get_hyperparameters(optimizer)
        pairs = zip(self._groups, current, strict=False)
        by_hand = {key for old, new in pairs for key in new if old.get(key) != new[key]}
        if "initial_lr" in by_hand:
            by_hand.add("lr")
        # What the script has set in the optimizer itself wins over the argument.
        names = {name for name in names if _KEYS.get(name) not in by_hand}
        wanted, problems = self._plan_own(names) if self._is_own else self._plan_built(names)
        if not problems:
            for group, values in zip(optimizer.param_groups, wanted, strict=False):
                group.update({key: value for key, value in values.items() if key not in by_hand})
            if "learning_rate" in changed:
                self._set_base_rates("initial_lr" if "initial_lr" in by_hand else "lr")
        return problems

    def _plan_built(self, names: set[str]) -> tuple[Groups, dict[str, str]]:
        """The new values for each group of the Trainer's optimizer, and the obstacles."""
        args, now = self._trainer.args, self._read_arguments()
        different = {name for name in names if now[name] != self._initial[name]}
        fixed = different & {"optim", "optim_target_modules"}
        if fixed or any(word in args.optim for word in _HOOKED):
            return [], dict.fromkeys(fixed or different, _REBUILD)
        wanted = self._build()
        if len(wanted) != len(self._groups):
            return [], dict.fromkeys(different, _REBUILD)
        unused = (name for name in different if self._build(name) == wanted)
        why = f"which the optimizer {getattr(args.optim, 'value', args.optim)} does not use here"
        problems = dict.fromkeys(unused, f"{why}: leave it as it is")
        if "learning_rate" not in names:  # the schedule may have scaled it
            wanted = [{k: v for k, v in group.items() if k != "lr"} for group in wanted]
        return wanted, problems

    def _build(self, *reverted: str) -> Groups:
        """The hyperparameters of a new optimizer, with the `reverted` arguments as at first."""
        trainer, now = self._trainer, self._read_arguments()
        try:
            for name in reverted:
                setattr(trainer.args, name, self._initial[name])
            trainer.optimizer = None
            trainer.create_optimizer()
            return get_hyperparameters(trainer.optimizer)
        finally:
            trainer.optimizer = self._optimizer
            for name in reverted:
                setattr(trainer.args, name, now[name])

    def _plan_own(self, names: set[str]) -> tuple[Groups, dict[str, str]]:
        """The new values for each group of the script's optimizer, and the obstacles."""
        wanted: Groups = [{} for _ in self._groups]
        problems = {}
        for name in sorted(names):
            key, value = _KEYS.get(name), getattr(self._trainer.args, name)
            if key is None:
                problems[name] = _REBUILD
                continue
            base = "initial_lr" if key == "lr" else key
            olds: list[Any] = [group.get(base, group.get(key)) for group in self._groups]
            # Biases and norms usually have a group of their own, without weight decay.
            is_split = key == "weight_decay" and len(olds) > 1
            chosen = [index for index, old in enumerate(olds) if old or not is_split]
            values = [olds[index] for index in chosen]
            if None in olds or (key == "eps" and isinstance(olds[0], tuple)):
                problems[name] = "which the script's own optimizer does not have: leave it as it is"
            elif not values or any(old != values[0] for old in values):
                problems[name] = (
                    "because it is unclear which groups of the script's own optimizer it is for: "
                    "set it in trainer.optimizer.param_groups instead"
                )
            else:
                if key == "betas":
                    betas = list(wanted[0].get(key, values[0]))
                    betas[name == "adam_beta2"] = value
                    value = tuple(betas)
                for index in chosen:
                    wanted[index][key] = value
        return wanted, problems

    def _set_base_rates(self, key: str) -> None:
        """Make the groups' values of `key` the learning rates that a schedule scales."""
        trainer, optimizer = self._trainer, self._optimizer
        rates = [group[key] for group in optimizer.param_groups]
        for group, rate in zip(optimizer.param_groups, rates, strict=True):
            group["lr"] = group["initial_lr"] = rate
        # The polynomial schedule and min_lr are relative to the default.
        optimizer.defaults["lr"] = trainer.args.learning_rate
        if hasattr(trainer.lr_scheduler, "base_lrs"):
            trainer.lr_scheduler.base_lrs = rates

    def _read_arguments(self) -> dict[str, Any]:
        return {name: getattr(self._trainer.args, name, None) for name in OPTIMIZER_ARGUMENTS}
