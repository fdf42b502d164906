"""Follows a training on a cluster by reading it from the API server about once a second.

`ClusterRun` sends two small requests a second. If a laptop sleeps or the connection breaks, the
next request just reads the training again. The command `fedtrain watch` keeps a Kubernetes watch
open instead of reading the training every second.
"""

import time
from pathlib import Path
from typing import Any, Self

from fedoperator.api.base import GlobalModel
from fedoperator.client import apply
from fedoperator.client.kube import KubeClient
from fedoperator.client.source import ClusterSource
from fedoperator.common.errors import UsageError
from fedoperator.notebook.run import Run

_POLL_INTERVAL = 1.0
_REMEDY = "give kubeconfig="


class ClusterRun(Run):
    """A training on a cluster, by its name. Raises Refused if the training does not exist, or no
    cluster answers.

    Leaving a loop over the run, or ending the notebook, changes nothing on the cluster; `suspend`,
    `resume` and `delete` do. namespace, kubeconfig, context: as for `FederatedTraining.submit`.
    """

    def __init__(
        self,
        name: str,
        namespace: str | None = None,
        *,
        kubeconfig: str | Path | None = None,
        context: str | None = None,
    ) -> None:
        self._server = KubeClient(namespace, kubeconfig, context, remedy=_REMEDY)
        super().__init__(ClusterSource(self._server, name, "submit it, or name another namespace"))

    @classmethod
    def submit(
        cls,
        document: dict[str, Any],
        *,
        namespace: str | None,
        kubeconfig: str | Path | None,
        context: str | None,
    ) -> Self:
        """Create the training; if the training exists, change the fields that may change."""
        metadata = document["metadata"]
        namespace = namespace or metadata.get("namespace")
        server = KubeClient(namespace, kubeconfig, context, remedy=_REMEDY)
        apply.apply_training(server, document)
        return cls(metadata["name"], server.namespace, kubeconfig=kubeconfig, context=context)

    @property
    def namespace(self) -> str:
        return self._server.namespace

    def suspend(self) -> None:
        """Suspend the training: end running attempts; `resume` continues with the same round."""
        self._server.patch_training(self.name, {"spec": {"suspend": True}})

    def resume(self) -> None:
        self._server.patch_training(self.name, {"spec": {"suspend": False}})

    def delete(self) -> None:
        """Delete the training, its rounds and its pods, but not the claim with the model."""
        self._server.delete(self._server.resource_path(name=self.name))

    def _is_finished(self) -> bool:
        return False  # only the training's phase says whether it is over

    def _wait_for_change(self) -> None:
        time.sleep(_POLL_INTERVAL)

    def _model_path(self, model: GlobalModel, exchange: str | Path | None) -> Path:
        if exchange is None:
            claim = self._get_training().spec.exchange.claim_for(self.name)
            raise UsageError(
                f"the model is {model.path} on the claim {claim} in namespace {self.namespace}; "
                "mount the claim here, or copy its files with kubectl cp, and pass the folder: "
                "model(exchange='/mnt/exchange')"
            )
        return Path(exchange) / model.path
