"""Builds a FederatedTraining from Python objects instead of YAML."""

import inspect
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from fedoperator.api import API_VERSION, base
from fedoperator.api.codegen import crd
from fedoperator.api.training import KIND, TrainingSpec
from fedoperator.api.validation import validate
from fedoperator.client import manifest
from fedoperator.common.errors import UsageError
from fedoperator.common.yaml_text import dump_yaml
from fedoperator.notebook import html
from fedoperator.notebook.document import to_plain
from fedoperator.notebook.local import LocalRun

if TYPE_CHECKING:
    from fedoperator.notebook.cluster import ClusterRun


class Invalid(ValueError):
    """A training is invalid. The error's text has the lines that `fedtrain validate` prints, one
    per problem."""


class FederatedTraining:
    """A FederatedTraining: the same resource as in YAML, validated when the object is made.

    The keyword arguments are the fields of `spec`, in snake_case or camelCase. The fields take
    mappings, lists or the pydantic models of `fedoperator.api`. A participant may be given by its
    name alone. Raises Invalid.
    """

    __signature__: ClassVar[inspect.Signature] = inspect.Signature(
        [
            inspect.Parameter("name", inspect.Parameter.POSITIONAL_OR_KEYWORD, annotation=str),
            *(
                parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY, name=field)
                for parameter, field in zip(
                    inspect.signature(TrainingSpec).parameters.values(),
                    TrainingSpec.model_fields,
                    strict=True,
                )
            ),
        ]
    )
    """The constructor's signature with all fields of `spec`, for a notebook's help."""

    def __init__(self, name: str, **spec: Any) -> None:
        metadata = {"name": to_plain(name, {})}
        document = {"apiVersion": API_VERSION, "kind": KIND, "metadata": metadata}
        self._set_document({**document, "spec": _to_api_fields(spec)}, None)

    def _set_document(self, document: dict[str, Any], scripts: Path | None) -> None:
        problems = validate.check_training(None, document)
        if problems:
            raise Invalid("\n".join(str(problem) for problem in problems))
        if "name" not in document["metadata"]:
            raise Invalid("metadata.name: is missing; generateName is for kubectl create only")
        self._document = document
        self._scripts = scripts
        self.spec = TrainingSpec.model_validate(document["spec"])

    @property
    def name(self) -> str:
        return str(self._document["metadata"]["name"])

    @property
    def document(self) -> dict[str, Any]:
        """A copy of the document that `to_yaml` writes, as plain values."""
        copied: dict[str, Any] = to_plain(self._document, {})
        return copied

    def replace(self, **changes: Any) -> "FederatedTraining":
        """A new training with the given fields of the spec changed."""
        document = self.document
        made = type(self).__new__(type(self))
        made._set_document(
            {**document, "spec": document["spec"] | _to_api_fields(changes)}, self._scripts
        )
        return made

    def to_yaml(self) -> str:
        """The training as YAML, for `kubectl apply -f` and `fedtrain run`."""
        return dump_yaml(self._document)

    @classmethod
    def from_yaml(cls, source: str | Path) -> "FederatedTraining":
        """Read the only training in a YAML file, or in a YAML text of several lines. Raises
        Invalid.

        The commands of a training from a file run in the folder of that file.
        """
        text = isinstance(source, str) and ("\n" in source or source.lstrip().startswith("{"))
        try:
            found = (
                manifest.parse_trainings(str(source))
                if text
                else manifest.read_trainings(str(source))
            )
        except manifest.UnreadableError as error:
            raise Invalid(f"{'the text' if text else source} {error}") from error
        if len(found) != 1:
            raise Invalid(f"there are {len(found)} trainings in the YAML; give exactly one")
        made = cls.__new__(cls)
        made._set_document(found[0], None if text else Path(source).resolve().parent)
        return made

    def run(
        self,
        out: str | Path,
        *,
        scripts: str | Path | None = None,
        jobs: int | None = None,
        claims: dict[str, str | Path] | None = None,
        give_up_after: str = "10m",
    ) -> LocalRun:
        """Start or continue the training on this machine, as `fedtrain run --out` does.

        scripts: the folder that commands run in; by default the folder of the YAML file, else the
        current folder. jobs: ranks that run at a time; by default as many as there are cores.
        claims: name of a claim → folder that stands for the claim. give_up_after: time after which
        a blocked training is ended. The training's processes end with this process, with `stop()`,
        and when a loop over the run is left. Raises Refused.
        """
        if len(give_up_after) < 2 or not re.match(base.DURATION_PATTERN, give_up_after):
            remedy = "write it like 90s or 10m"
            raise UsageError(f"give_up_after: {give_up_after!r} is not a duration; {remedy}")
        for name, path in (claims or {}).items():
            if not Path(path).is_dir():
                remedy = "name one that exists"
                raise UsageError(f"claims[{name!r}]: {path} is not a folder; {remedy}")
        return LocalRun.start(
            self.document,
            out=Path(out),
            scripts=Path(scripts or self._scripts or "."),
            jobs=jobs,
            claims={name: Path(path) for name, path in (claims or {}).items()},
            give_up_after=give_up_after,
        )

    def submit(
        self,
        namespace: str | None = None,
        *,
        kubeconfig: str | Path | None = None,
        context: str | None = None,
    ) -> "ClusterRun":
        """Create the training on a cluster, or change the training that has the same name. Raises
        Refused.

        namespace: by default the namespace of the kubeconfig's context. kubeconfig: a file; by
        default KUBECONFIG, ~/.kube/config or, in a pod, the pod's service account.
        """
        from fedoperator.notebook.cluster import ClusterRun

        return ClusterRun.submit(
            self.document, namespace=namespace, kubeconfig=kubeconfig, context=context
        )

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FederatedTraining) and self._document == other._document

    def __hash__(self) -> int:
        return hash(self.to_yaml())

    def __repr__(self) -> str:
        count = len(self.spec.participants)
        return f"<FederatedTraining {self.name}: {self.spec.rounds} rounds, {count} participants>"

    def _repr_html_(self) -> str:
        rows = []
        for participant in self.spec.participants[: html.MAX_ROWS]:
            trainer = self.spec.trainer_for(participant)
            command = " ".join([*(trainer.command or []), *(trainer.args or [])])
            rows.append([participant.name, trainer.nodes or 1, command])
        title = f"{self.spec.rounds} rounds of {self.spec.strategy.name}"
        left_out = len(self.spec.participants) - html.MAX_ROWS, "participants"
        return html.table(self.name, title, ["participant", "nodes", "command"], rows, left_out)


def _to_api_fields(fields: dict[str, Any]) -> dict[str, Any]:
    """Turn the fields of a spec from Python objects into the names and values of the
    FederatedTraining API."""
    try:
        spelled: dict[str, Any] = to_plain(fields, crd.spec_schema())
    except ValueError as error:
        raise Invalid(f"spec: {error}") from error
    return spelled
