"""Takes one training through every view that words its epsilon or its sealing."""

import contextlib
import html
import io
import json
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml

from fedoperator.api.consent_status import RequestContext
from fedoperator.cli.commands.watch.render import ProgressPrinter
from fedoperator.cli.main import main
from fedoperator.client.training_reader import LocalSource
from fedoperator.local import console
from fedoperator.notebook.run import Run
from fedoperator.owner.page import terms
from fedoperator.protocol.announcement import Announcement
from fedoperator.protocol.notices import TrainingNotice
from fedoperator.protocol.offers import Offer
from fedoperator.report.pages import page
from fedoperator.rounds.model import card_facts
from fedoperator.runtime.roster_terms import RosterTerms
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.agent.results.keeper import ResultKeeper
from fedoperator.sites.gateway.notice_board import NoticeBoard
from fedoperator.sites.records.consent import request_text
from fedoperator.sites.records.ledger import spending
from fedoperator.sites.records.results.history import History
from fedtrain.cards import model_card
from fedtrain.contract import Role
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from fedtrain.privacy import ledger
from fedtrain.privacy.accounting import shares
from fedtrain.privacy.ledger import shared as ledger_shared
from tests.support.rounds.simulator import a_cluster, sealed, sharing_noise
from tests.support.sites.offers import a_consent
from tests.support.sites.owner_page import UID, OwnedSite

NAMES = "abcde"
"""The key holders come first, and the last participant is always at a site."""


def flatten(text: str) -> str:
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", text)).split())


def run_command(*words: object) -> str:
    with contextlib.redirect_stdout(io.StringIO()) as out:
        assert main([str(word) for word in words]) == 0, out.getvalue()
    return flatten(out.getvalue())


class _StoredRun(Run):
    _is_finished = _wait_for_change = _model_path = None  # showing a run needs none of these


class Views:
    """A sealed training of five participants, which with `colluders` shares its noise."""

    def __init__(
        self, root: Path, hosted: str, holders: int = 2, colluders: int | None = None, **spec: Any
    ) -> None:
        keys = [SecretKey.generate(name).public for name in NAMES]
        self.root, self.roster = root, Roster.from_keys(keys, NAMES[:holders], 5, colluders)
        given = sharing_noise(5) if colluders else sealed(5)
        given["privacy"] |= {"roster": self.roster.fingerprint, "keyHolders": [*NAMES[:holders]]}
        given["participants"] = list_parties(hosted)
        given["trainer"] = {"image": "none", "command": ["python", "train.py"]}
        given |= {"quorum": {"minimum": 5, "deadline": "1h"}, "rounds": 1}
        self.cluster = a_cluster(**given | spec)
        self.cluster.training = self.cluster.training.replace(uid=UID)
        self.cluster.budget_attempts = 100

    def train(self) -> Views:
        """Let everybody send the update of round 1."""
        cluster, colluders = self.cluster.in_round(1), self.roster.colluders
        for key in cluster.active_tasks(Role.TRAIN):
            cluster.succeed(key, **({"minimum": 5, "colluders": colluders} if colluders else {}))
        cluster.settle()
        return self

    def plan(self, *flags: str) -> str:
        document = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
        document |= {"metadata": {"name": "digits"}, "spec": self.cluster.training.spec.to_dict()}
        (file := self.root / "training.yaml").write_text(yaml.safe_dump(document))
        (roster := self.root / "roster.json").write_text(self.roster.to_json())
        given = ["--roster", roster] if self.roster.colluders else []
        return run_command("plan", file, *given, *flags)

    def read_coordinator(self) -> dict[str, str]:
        """The views of the finished training."""
        training, rounds = self.cluster.run_to_end().training, self.cluster.rounds
        with (folder := RunDir(self.root / "out")).lock():
            folder.write_training(training)
            folder.write_status(training.status)
            for record in rounds.values():
                folder.write_round(record, training)
        with contextlib.redirect_stdout(io.StringIO()) as watched:
            ProgressPrinter(console.Console(), lambda _, n: rounds.get(n)).update(training)
        origin, manifest = card_facts.collect(training, 1), {"round": 1, "digest": "d"}
        views = {
            "run": console.format_result(training, self.root),
            "watch": watched.getvalue(),
            "describe": run_command("describe", folder.root),
            "notebook": _StoredRun(LocalSource(folder, "out"))._repr_html_(),
            "page": page.render(training, list(rounds.values())).partition("<main")[2],
            "card": model_card.render_card(manifest, origin, (None, None), is_adapter=False),
        }
        return {name: flatten(text) for name, text in views.items()}

    def read_request(self, *, has_roster: bool = True) -> dict[str, str]:
        """The last site's request for consent, in the terminal and on its owner's page."""
        consent, notices = a_consent(self._offer), {UID: self._send_notice()}
        context = Coordinator(None, lambda: notices).describe(self._offer, consent)
        if has_roster:
            context = RosterTerms.from_json(self.roster.to_json().encode()).add_to(context)
        context = RequestContext.model_validate(context.to_dict())
        lines = request_text.describe_request(consent.with_status(context=context), consent.spec)
        findings = terms.judge_request(consent.spec.allow, context)
        return {
            "request": flatten(" ".join(lines)),
            "request's page": flatten(" ".join(one.render() for one in findings)),
        }

    def notify_site(self) -> OwnedSite:
        """A site whose agent has read the training's notice."""
        site = OwnedSite(self.root / "site")
        offline: dict[str, Any] = {"client": None, "requests": None, "is_local": True}
        keeper = ResultKeeper(folder=site.folder, read_consents=dict, log=print, **offline)
        keeper.poll({UID: self._send_notice()})
        return site

    def read_ledger(self) -> dict[str, str]:
        """The views of a site's ledger with one update of shared noise."""
        site, task = self.notify_site(), self._offer.task
        update = ledger_shared.build_update(task, shares.plan_share(task, self.roster))
        (part := site.root / "privacy-ledgers/default/e").mkdir(parents=True)
        ledger.mark_site(part.parent)
        ledger.update(part, lambda now: replace(now, shared=(update,)))
        exposure = entry.exposure if (entry := History(site.root).entries.get(UID)) else None
        return {
            "owner's page": site.read("privacy"),
            "privacy show": run_command("privacy", "show", site.root / "scratch"),
            "site's card": spending.describe(site.root, "e", UID, None, exposure),
        }

    @property
    def _offer(self) -> Offer:
        trained = (one for key, one in self.cluster.workloads.items() if key.role is Role.TRAIN)
        return Offer.from_workload(next(one for one in trained if one.task.participant == "e"))

    def _send_notice(self) -> TrainingNotice:
        stored = json.dumps(Announcement.from_training(self.cluster.training).to_document())
        board = NoticeBoard(self.root)
        board.post([Announcement.from_document(json.loads(stored))])
        (notice,) = board.list_notices("e")
        return TrainingNotice.from_document(json.loads(json.dumps(notice.to_document())), uid=UID)


def list_parties(hosted: Sequence[str]) -> list[dict[str, Any]]:
    return [
        {"name": name, "scratch": {"claimName": name}, "identity": {"secretName": name}}
        if name in hosted
        else {"name": name, "site": name}
        for name in NAMES
    ]
