"""fedtrain: federated training of large models as a Kubernetes resource.

    from fedtrain import rounds

    for rnd in rounds(model, evaluate=evaluate):
        train_one_epoch(model, data)  # your own training loop
        rnd.submit(samples=len(data), metrics={"loss": loss})

`import fedtrain` loads neither torch nor numpy; the first use of `rounds` loads them.

Training scripts and users import `rounds`, `hf`, `errors`, `launch`, `export` and `verify`.
Packages:

    `contract`      defines the tasks, paths and messages between the operator and its processes.
    `participant`   does a participant's task: loads the global model, trains, publishes the update.
    `models`        reads and changes the tensors of a script's model, by name.
    `steps`         adds a strategy's terms to the gradients in each optimizer step.
    `ranks`         lets the ranks of a participant exchange messages, and write files together.
    `scratch`       saves a participant's state between rounds.
    `files`         reads and writes models and updates as files.
    `supervisor`    runs the training script, as the first process of a participant's container.
    `hub`           sends tasks to resident pods, which stay between rounds.
    `aggregation`   checks the participants' updates and makes the next global model.
    `strategies`    computes how the aggregator combines the updates.
"""

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from fedtrain.files.base_model import base_model as base_model
    from fedtrain.files.data_dir import data_dir as data_dir
    from fedtrain.models.adapters import adapter_rank as adapter_rank
    from fedtrain.participant.loop import rounds as rounds
    from fedtrain.participant.round import Round as Round

from fedtrain.contract import VERSION

__version__ = VERSION
__all__ = ["Round", "__version__", "adapter_rank", "base_model", "data_dir", "rounds"]

_MODULES = {
    "Round": "participant.round",
    "adapter_rank": "models.adapters",
    "base_model": "files.base_model",
    "data_dir": "files.data_dir",
    "rounds": "participant.loop",
}


def __getattr__(name: str) -> Any:
    """Import each name on its first use (PEP 562), so that `import fedtrain` costs milliseconds."""
    if name in _MODULES:
        return getattr(importlib.import_module(f"fedtrain.{_MODULES[name]}"), name)
    raise AttributeError(f"module 'fedtrain' has no attribute {name!r}")
