"""The coordinator's pages and buttons. Methods block, and raise UsageError."""

from dataclasses import dataclass, field, replace

from fedoperator.cli import training_page
from fedoperator.client import site_reader, suspension
from fedoperator.client.kube import KubeClient
from fedoperator.client.training_reader import (
    ClusterSource,
    LocalSource,
    Source,
    TrainingNotFoundError,
    is_run_dir,
)
from fedoperator.common.errors import UsageError
from fedoperator.report.html.forms import Live
from fedoperator.report.pages import joining_page, training_list


@dataclass(frozen=True, slots=True)
class Trainings:
    """The trainings of a namespace, or the one of a local run. `flags` select the cluster."""

    place: KubeClient | LocalSource
    flags: str = ""
    _sources: dict[str, Source] = field(default_factory=dict)

    def render_list(self, live: Live) -> str:
        """The namespace's list. A local run has only its report, or its sites until they join."""
        place = self.place
        if isinstance(place, LocalSource):
            has_begun = is_run_dir(str(place.folder.root))
            if not has_begun and (sites := site_reader.read_folder(place.folder)):
                return joining_page.render(sites, live)
            return self.render_report(live, place.get_training().name)
        trainings, problems = [], []
        for found in place.list(place.resource_path()):
            source = ClusterSource(place, found["metadata"]["name"])
            try:
                trainings.append(source.parse_training(found))
            except UsageError as error:
                problems.append(str(error))
        return training_list.render(place.namespace, trainings, live, problems)

    def render_report(self, live: Live, name: str) -> str:
        source = self._find(name)
        training = source.get_training()
        self._sources[name] = source  # it remembers the rounds that have finished
        live = replace(live, suspended={name: suspension.is_suspended(source, training)})
        given = str(source.folder.root) if isinstance(source, LocalSource) else name
        text, _ = training_page.render(source, training, given, self.flags, live)
        return text

    def set_suspended(self, name: str, suspend: bool) -> str:
        return "\n".join(suspension.set_suspended(self._find(name), suspend))

    def _find(self, name: str) -> Source:
        if not isinstance(self.place, LocalSource):
            return self._sources.get(name) or ClusterSource(self.place, name, "see the list")
        if self.place.get_training().name != name:
            raise TrainingNotFoundError(f"there is no training {name} {self.place.location}")
        return self.place
