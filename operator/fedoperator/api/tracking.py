"""The field spec.tracking: whether MLflow or TensorBoard gets the results of the rounds. The
addresses of MLflow and TensorBoard are not in the spec."""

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
    """Send the results of the rounds to an MLflow server. Each training is a run of an experiment,
    and each round is a step of the run."""

    experiment: Experiment | None = None
    """Name of the MLflow experiment, which the tracker creates if it does not exist. On a cluster
    the experiment's full name is NAMESPACE/EXPERIMENT. Default: the experiment has the name of the
    training."""


class TensorBoard(Model):
    """Write the results of the rounds for TensorBoard. Each training is a TensorBoard run, with its
    own folder of event files."""


class Tracking(Model):
    """Send the contents of FederatedRounds to MLflow or TensorBoard after each round. On a cluster,
    the platform's administrator chooses the MLflow server and the volume for TensorBoard; on one
    machine, `fedtrain run` does. Users can change spec.tracking at any time."""

    rules = (
        Rule(
            cel="has(self.mlflow) || has(self.tensorboard)",
            check=lambda given: given.mlflow is not None or given.tensorboard is not None,
            message="names no tracker; add mlflow, tensorboard, or both",
        ),
    )

    mlflow: Mlflow | None = None
    tensorboard: TensorBoard | None = None
