"""spec.tracking: whether the results of the rounds go to MLflow or TensorBoard."""

from typing import Annotated

from pydantic import Field

from fedoperator.api.base import Model, Rule

Experiment = Annotated[
    str,
    Field(
        pattern="^[a-zA-Z0-9]([-a-zA-Z0-9_. ]*[a-zA-Z0-9])?$",
        min_length=1,
        max_length=100,
        title="name of an experiment",
        json_schema_extra={"example": "digits"},
    ),
]


class Mlflow(Model):
    """Log the results to MLflow, with one run for each training and one step for each round."""

    experiment: Experiment | None = None
    """Name of the MLflow experiment, which is created if needed; on a cluster its full name is
    NAMESPACE/EXPERIMENT. Defaults to the name of the training."""


class TensorBoard(Model):
    """Write the results for TensorBoard, with one folder of event files for each training."""


class Tracking(Model):
    """Send the results of each round to MLflow or TensorBoard. The server and the volume are chosen
    by the cluster's administrator, or by `fedtrain run`. You can change this field at any time."""

    rules = (
        Rule(
            cel="has(self.mlflow) || has(self.tensorboard)",
            check=lambda given: given.mlflow is not None or given.tensorboard is not None,
            message="names no tracker; add mlflow, tensorboard, or both",
        ),
    )

    mlflow: Mlflow | None = None
    tensorboard: TensorBoard | None = None
