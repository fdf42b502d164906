"""Creates a training's missing claims, and fills them with the folders of --claim.

No training reads half a folder: a claim is written only while nothing uses it, and until its files
are complete it has an annotation, for which the operator starts no pod.
"""

import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from fedoperator.api.field_types import parse_quantity
from fedoperator.api.training import Training
from fedoperator.cli.commands.apply import claim_rules, new_claims, progress, release
from fedoperator.client import training_reader
from fedoperator.client.kube import Document
from fedoperator.client.volumes import upload
from fedoperator.client.volumes.pod_exec import ExecError, Execute
from fedoperator.client.volumes.temporary_pod import Mount
from fedoperator.client.volumes.training_pods import TrainingPods
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import join_first, pluralize
from fedoperator.resources import claims, copies
from fedtrain.common.sizes import format_bytes

START_TIMEOUT = 600.0
"""Seconds for the pod to start, in which an autoscaler can add a node for the trainers."""


def refuse(problems: Iterable[str]) -> None:
    if lines := list(problems):
        raise UsageError("\n".join(lines))


class Uploads:
    """The claims of one `fedtrain apply`. Only `write` changes them. Methods raise UsageError."""

    def __init__(
        self, pods: TrainingPods, paths: Mapping[str, Path], overwrite: Collection[str]
    ) -> None:
        self._pods, self._server, self._training = pods, pods.server, pods.training
        self._source = training_reader.ClusterSource(self._server, self._training.name)
        self._paths, self._overwrite = paths, overwrite
        self._scratch = claim_rules.map_scratch(self._training.spec)
        self._names = [*claim_rules.list_inputs(self._training.spec), *self._scratch]
        self._found = {n: claim for n in self._names if (claim := self._server.read_claim(n))}
        self._folders: dict[str, upload.Folder] = {}
        self._new: dict[str, Document] = {}
        self._changed: list[str] = []

    def find_problems(self) -> Iterator[str]:
        """What is wrong with the flags, as far as the manifest and the API server show it."""
        training, others = self._training, self._list_trainings()
        yield from claim_rules.check_folders(training.spec, self._paths)
        yield from claim_rules.check_inputs(training, self._paths, self._found, others)
        if missing := [name for name in self._scratch if name not in self._found]:
            rounds = self._source.list_rounds(training)
            for name in missing:
                yield from claim_rules.check_new_scratch(training, name, others, rounds)

    def plan(self, storage: new_claims.Storage) -> None:
        """Read the folders, compare them with their claims, and try out what will be created."""
        for name in storage.sizes.keys() - set(self._names):
            raise UsageError(f"--claim-size {name}: the training has no such claim; check its name")
        refuse(
            problem
            for name, claim in self._found.items()
            if name in self._paths or name in self._scratch or name in storage.sizes
            for problem in storage.check_existing(
                claim, has_new_claims=len(self._found) < len(self._names)
            )
        )
        for name in (name for name in self._paths if name not in self._scratch):
            self._folders[name] = self._scan(name, storage.sizes.get(name))
        reader = self._pods.resolve_reader().spec
        for name in (name for name in self._names if name not in self._found):
            if name in self._scratch:
                self._new[name] = storage.build_scratch(name, reader, self._find_served_base())
            else:
                self._new[name] = storage.build_input(name, self._folders[name])
            self._try_claim(name)
        unchanged = self._list_unchanged()
        self._changed = [name for name in self._folders if name not in unchanged]
        others = self._list_trainings()
        self._check_readers([one for one in others if not self._is_waiting(one)])
        for line in claim_rules.list_base_warnings(
            [*filter(self._is_whole, self._changed)], others
        ):
            print(line, file=sys.stderr)
        if mounts := self._list_mounts():
            pod = self._pods.build_unplaced("upload", mounts[:1])
            self._server.post(self._server.core_path("pods"), pod, dryRun="All")

    def describe(self) -> Iterator[str]:
        """What `write` would do."""
        for name, claim in self._new.items():
            yield f"claim {name} would be created: {new_claims.describe(claim)}"
        for name in self._folders:
            verb = "would be uploaded" if name in self._changed else "unchanged"
            yield self._describe_folder(name, verb)

    def write(self) -> None:
        if any(map(self._is_waiting, self._list_trainings())):
            release.suspend(self._source)
        release.release_claims(self._source, self._changed)
        for name in (name for name in self._folders if name not in self._changed):
            print(self._describe_folder(name, "unchanged"), flush=True)
        created = []
        try:
            for name, claim in self._new.items():
                self._server.post(self._server.claim_path(), claim)
                created.append(name)
                print(f"claim {name} created: {new_claims.describe(claim)}", flush=True)
            with closing(self._pods.visit("upload", self._list_mounts(), START_TIMEOUT)) as visits:
                for execute, mount in visits:
                    if mount.claim in self._changed:
                        self._send(execute, mount)
        except UsageError, KeyboardInterrupt:
            self._delete_unbound(created)
            raise

    def _find_served_base(self) -> Document | None:
        """The claim whose base model the participants copy to their scratch claims."""
        known = self._found | self._new
        base = copies.find_served_base(self._training.spec, known)
        return None if base is None else known.get(base.claim_name)

    def _scan(self, name: str, size: str | None) -> upload.Folder:
        with progress.show_bytes(f"reading {name}") as report:
            folder = upload.scan_folder(self._paths[name], report)
        if not folder.files:
            raise UsageError(f"--claim {name}: {folder.path} has no files; name another folder")
        if size is not None and parse_quantity(size) < folder.size:
            needed = format_bytes(folder.size)
            raise UsageError(f"--claim-size {name}: {size} is too small; the folder has {needed}")
        return folder

    def _try_claim(self, name: str) -> None:
        self._server.post(self._server.claim_path(), self._new[name], dryRun="All")
        if claims.is_single_node(self._new[name]) and self._pods.needs_several_nodes(name):
            print(
                f"warning: the claim {name} is ReadWriteOnce, but trainer.nodes or nodeSelector "
                "asks for several nodes, which cannot share a disk; see --access-mode",
                file=sys.stderr,
            )

    def _list_unchanged(self) -> list[str]:
        """Compare the claims that have a volume with their folders, and refuse other content."""
        mounts = [Mount(name, is_input=True) for name in self._folders if self._is_bound(name)]
        unchanged, problems = [], list[str]()
        with closing(self._pods.visit("compare", mounts, START_TIMEOUT)) as visits:
            for execute, mount in visits:
                with self._compare(execute, mount) as transfer:
                    problems += self._check_content(mount.claim, transfer)
                if self._is_whole(mount.claim) and not (transfer.missing or transfer.other):
                    unchanged.append(mount.claim)
        refuse(problems)
        return unchanged

    def _check_content(self, name: str, transfer: upload.Transfer) -> Iterator[str]:
        paths = transfer.other
        if self._is_whole(name) and len(transfer.missing) < len(self._folders[name].entries):
            paths = sorted({*paths, *transfer.missing})  # another file makes it another data set
        if paths and f"pvc/{name}" not in self._overwrite:
            yield (
                f"--claim {name}: the claim differs from {self._paths[name]} in "
                f"{join_first(list(map(repr, paths)), 5)}; omit the flag to use the claim as it "
                f"is, or add --overwrite pvc/{name} to replace all its content"
            )

    def _check_readers(self, others: Sequence[Training]) -> None:
        """The operator keeps trainings off an unfinished claim, but a pod may await a new one."""
        exposed = [name for name in self._changed if name in self._new or self._is_whole(name)]
        refuse(claim_rules.check_readers(exposed, others))

    def _is_waiting(self, other: Training) -> bool:
        """Whether `other` is this training, and only waits for claims that are to be uploaded."""
        is_idle = other.status.phase in ("Pending", "Initialising", "Blocked")
        lacks_input = not self._new.keys().isdisjoint(claim_rules.list_inputs(other.spec))
        is_own = other.name == self._training.name and not other.spec.suspend
        return is_own and is_idle and lacks_input and not other.status.participants.running

    def _list_trainings(self) -> list[Training]:
        earlier = filter(None, [self._training.spec.model.earlier_name])
        return training_reader.list_trainings(self._server, [*self._names, *earlier])

    def _is_whole(self, name: str) -> bool:
        return name in self._found and not claims.find_unfinished_upload(self._found[name])

    def _list_mounts(self) -> list[Mount]:
        """Empty scratch claims are mounted too, so that their volumes are made on the same node."""
        empty = [name for name in self._scratch if not self._is_bound(name)]
        return [Mount(name, is_writable=True) for name in (*self._changed, *empty)]

    def _is_bound(self, name: str) -> bool:
        return name in self._found and claims.is_bound(self._found[name])

    def _send(self, execute: Execute, mount: Mount) -> None:
        name = mount.claim
        with self._compare(execute, mount) as transfer:
            problems = list(self._check_content(name, transfer))
            if problems and name in self._new:  # it has been given a volume that was not empty
                self._annotate(name, dict.fromkeys(new_claims.UNFINISHED))
            refuse(problems)
            if name not in self._new:  # a training may have begun while the pod was starting
                self._check_readers(self._list_trainings())
                self._annotate(name, new_claims.UNFINISHED)
            with progress.show_bytes(f"uploading {name}") as report:
                transfer.send(report)
        self._annotate(name, dict.fromkeys(new_claims.UNFINISHED))
        print(self._describe_folder(name, "uploaded"), flush=True)

    @contextmanager
    def _compare(self, execute: Execute, mount: Mount) -> Iterator[upload.Transfer]:
        try:
            with upload.compare(execute, mount.path, self._folders[mount.claim]) as transfer:
                yield transfer
        except ExecError as error:
            remedy = "The training was not applied; repeat the command to continue."
            raise UsageError(f"--claim {mount.claim}: {error}\n{remedy}") from error

    def _annotate(self, name: str, annotations: Mapping[str, str | None]) -> None:
        change = {"metadata": {"annotations": annotations}}
        self._server.merge_patch(self._server.claim_path(name), change)

    def _delete_unbound(self, created: Sequence[str]) -> None:
        """A claim's class and mode cannot be changed, so they would outlast a corrected command."""
        server = self._server
        names = [n for n in created if (one := server.read_claim(n)) and not claims.is_bound(one)]
        for name in names:
            server.delete(server.claim_path(name))
        if names:
            print(
                f"deleted the new claims {join_first(names, 5)}, which got no volume; they take "
                "their class and mode from spec.exchange, so correct that, or --storage-class if "
                "you passed it",
                file=sys.stderr,
            )

    def _describe_folder(self, name: str, verb: str) -> str:
        folder = self._folders[name]
        content = f"{pluralize(len(folder.files), 'file')}, {format_bytes(folder.size)}"
        return f"claim {name} {verb}: {content}, {folder.digest}"
