"""Prepares the folder of `fedtrain site run`, and runs the agent until it is stopped or done."""

import contextlib
import signal
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from fedoperator.api.base import parse_duration
from fedoperator.common.errors import UsageError
from fedoperator.protocol import keys
from fedoperator.protocol.joining import Invitation
from fedoperator.runtime import gpu_discovery, page_server
from fedoperator.runtime.executor import Executor
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedoperator.runtime.signals import Signals
from fedoperator.sites.agent import joining, key_file, loop, retention
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.agent.key_rotation import KeyRotation
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.results.ending import Ending
from fedoperator.sites.agent.runner.local_hub import LocalHub
from fedoperator.sites.agent.runner.processes import ProcessRunner
from fedoperator.sites.agent.runner.resident import ResidentRunner
from fedoperator.sites.agent.runner.workloads import IDENTITY_SECRET
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.status_lines import format_devices
from fedoperator.sites.agent.terminal import Terminal
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.client_certificate import ClientCertificate
from fedoperator.sites.records import account, join_options, storage
from fedoperator.sites.records.consent.roster_check import IdentityFolder
from fedoperator.sites.records.consent.script_digests import SiteScripts
from fedtrain import contract
from fedtrain.common import file_status


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteOptions:
    """The options of `fedtrain site run`.

    Args:
        url, name: The gateway's address and the site's name, unless it joins or has joined.
        scripts: Where the trainers' commands run, unless a consent names another folder.
        ca: A file with the only CAs to trust, instead of the system's.
        jobs: How many ranks run at a time; by default one per core.
        identity: The folder with the site's signing key and the roster, if it signs its updates.
        resident: How long a script may stay running without a task, such as 10m; by default, each
            task gets new processes.
        exit_when_done: Whether to exit once the site's trainings have ended.
    """

    url: str | None
    name: str | None
    scripts: Path | None
    out: Path
    ca: Path | None = None
    jobs: int | None = None
    allow_all: bool = False
    identity: Path | None = None
    resident: str | None = None
    invitation: Invitation | None = None
    ui: bool = False
    exit_when_done: bool = False


def run(options: SiteOptions) -> int:
    """Run the site's tasks, and return the exit code. Raises UsageError."""
    folder = RunDir(options.out.resolve())
    with contextlib.suppress(OSError):  # `lock` reports a folder that cannot be created
        # Logs quote data, so only this user may read a new folder.
        folder.root.mkdir(mode=0o700, parents=True, exist_ok=True)
    # The page's server outlasts the lock, so that its last page says that the agent has stopped.
    with contextlib.ExitStack() as cleanup, folder.lock("fedtrain site run"):
        if folder.read_training() is not None:
            raise UsageError(f"--out {folder.root} belongs to `fedtrain run`; use another folder")
        terminal, is_invited = Terminal(folder.root), options.identity is None
        _enter_account(folder.root, terminal)
        options = _join(options, joining.KeyFolder(folder.root), terminal)
        url, name, scripts = options.url, options.name, options.scripts
        assert url is not None
        assert name is not None
        assert scripts is not None
        identity = None
        if options.identity is not None:
            identity = IdentityFolder(options.identity, is_invited=is_invited)
        storage.prepare(folder)
        known = key_file.read(folder.root / "key", "remove it to have a new one generated")
        key = known or keys.generate_key()
        client = GatewayClient(url, name, key, options.ca, ClientCertificate(folder.root))
        rotation = KeyRotation(
            path=folder.root / "key",
            key=key,
            use_key=client.use_key,
            format_hint=lambda key: _format_hint(name, key),
        )
        # CUDA_VISIBLE_DEVICES may name GPUs that a container was not given, so ask the driver.
        gpus = gpu_discovery.count_devices()
        terminal.log(format_devices(gpus))
        if known is None:
            key_file.write(folder.root / "key", key)
            rotation.last_message = _format_hint(name, key)
            terminal.log(rotation.last_message)
        own = {} if options.identity is None else {IDENTITY_SECRET: options.identity.resolve()}
        machine = Machine(
            folder=folder,
            scripts=scripts.resolve(),
            claims={},
            secrets=own,
            runs_whole_training=False,
            gpus=gpu_discovery.find_gpus(),
        )
        if gpus:
            machine = machine.inspect_gpus(terminal.log)
        executor = Executor(folder, machine, options.jobs)
        executor.warn = terminal.log
        executor.recover()
        if options.ui:
            terminal.is_interactive = False  # the page asks instead
            terminal.show(cleanup.enter_context(page_server.serve(folder)))
        with Signals() as signals:
            hub = None if options.resident is None else LocalHub(signals.wake)
            limit = parse_duration(options.resident or "0s").total_seconds()
            host = ProcessRunner(machine, executor)
            runner = ResidentRunner(host, folder, hub, limit, terminal.log)
            agent: Agent = Agent(
                folder=folder,
                runner=runner,
                client=client,
                consents=FileConsentStore(
                    folder.root / "consents",
                    name,
                    allow_all=options.allow_all,
                    resident=options.resident,
                    identity=identity,
                    scripts=SiteScripts(machine.scripts, folder.root),
                    coordinator=Coordinator(url, lambda: agent.trainings, lambda: agent.rosters),
                    log=terminal.log,
                ),
                terminal=terminal,
                requests=PendingRequests(signals.wake),
                on_key_refused=rotation.handle_refusal,
                is_local=True,
                gpus=gpus or None,
            )
            ending = Ending(folder.root, agent.log)

            def is_done() -> bool:
                # Even without the flag, the next agent must know of a training that has begun.
                return loop.follow_ending(agent, ending) and options.exit_when_done

            try:
                loop.run(agent, signals, is_done)
            except UsageError as error:  # the command prints it
                terminal.record(str(error))
                raise
            except OSError as error:
                if not contract.is_disk_full(error):
                    raise
                remedy = "make room, and run the same command again"
                raise UsageError(f"no space is left in {folder.root}; {remedy}") from error
            finally:
                client.stop()
                client.say_goodbye()
                runner.close()
                try:
                    if signals.received:
                        watch = partial(loop.watch_consents, agent)
                        executor.save_rounds(signals.should_kill, watch)
                finally:
                    executor.stop(signals.should_kill)
            # The owner may never start this agent again, so complete the ledger now.
            if fault := agent.copies.poll(host.statuses()):
                agent.log(f"{fault} at the next start")
            if not signals.received:
                retention.sweep_at_exit(folder, agent.log)
                agent.log(ending.describe())
                return 0 if ending.has_succeeded else 1
            cause = signal.Signals(signals.received[0]).name
            terminal.log(f"stopped by {cause}; run the same command again to resume")
            return 128 + signals.received[0]


def _enter_account(root: Path, terminal: Terminal) -> None:
    """Make the folder known to the account's other agents. Raises UsageError."""
    account.check_place(root)
    try:
        account.register(root)
    except OSError as error:
        terminal.log(
            f"warning: cannot write to {account.find_home()} ({error.strerror}), so other agents "
            "of this account cannot warn of this folder's privacy limit"
        )
    if account.is_membership(root):
        with account.lock(root.parent):  # another agent may be charging this one's last tasks
            terminal.log(f"this site's directory is {root}")


def _recall_options(options: SiteOptions, root: Path) -> SiteOptions:
    """Store the options that come with an invitation, or else fill in those that did."""
    if options.invitation is not None:
        given = join_options.JoinOptions(
            url=options.invitation.url,
            scripts=options.scripts and str(options.scripts.resolve()),
            jobs=options.jobs,
            resident=options.resident,
        )
        join_options.write(root, given)
        return options
    known = join_options.read(root)
    if options.url not in (None, known.url):  # the gateway has moved
        join_options.write(root, known.replace(url=options.url))
    if options.scripts is None and known.scripts is not None:
        if not file_status.is_dir(Path(known.scripts)):
            raise UsageError(f"the site's scripts in {known.scripts} are gone; pass --scripts")
        options = replace(options, scripts=Path(known.scripts))
    return replace(
        options,
        url=options.url or known.url,
        jobs=options.jobs or known.jobs,
        resident=options.resident or known.resident,
    )


def _join(options: SiteOptions, store: joining.KeyFolder, terminal: Terminal) -> SiteOptions:
    """Use the invitation, if any. Returns the options with defaults of a site that has joined."""
    try:
        if options.invitation is not None:
            joining.join(
                options.invitation, store, options.ca, partial(terminal.set_status, "join")
            )
        if (joined := joining.read_membership(store)) is None:
            return options
        joining.record_membership(store.root, joined)
        options = _recall_options(options, store.root)
        scripts = options.scripts or store.root / "scripts"  # a recipe needs none
        scripts.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise UsageError(f"{error.filename or store.root}: {error.strerror}") from error
    own_ca = None if options.invitation else options.ca  # `join` has stored it with the others
    return replace(
        options,
        url=options.url or joined.url,
        name=options.name or joined.name,
        scripts=scripts,
        ca=own_ca or (store.root / joining.CA_FILE if joined.has_ca else None),
        identity=options.identity or (store.locate("identity") if joined.needs_roster else None),
    )


def _format_hint(name: str, key: str) -> str:
    return f"add this site to the training's file:\n{key_file.site_manifest(name, key)}"
