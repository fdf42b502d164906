"""Reads the FederatedConsents of a site on a cluster, whose spec only the owner of the data
writes."""

from collections.abc import Iterator
from datetime import datetime

from fedoperator.api import API_VERSION
from fedoperator.api.consent import KIND, ConsentSpec, ConsentStatus
from fedoperator.cluster.api import Object
from fedoperator.local.folder import Folder, Refused
from fedoperator.local.machine import NO_IMAGE
from fedoperator.objects.remote import Offer, Unfit
from fedoperator.sites import allowlist
from fedoperator.sites.agent import ledgers
from fedoperator.sites.agent.namespace import SiteNamespace
from fedoperator.sites.agent.workplace import Answer, ask_for_copy
from fedoperator.sites.consent import name_for, read, refusals
from fedtrain.contract import Role


class ConsentObjects:
    """The FederatedConsents in the agent's namespace. The agent makes a FederatedConsent for each
    participant, and writes its status."""

    def __init__(self, site: SiteNamespace, folder: Folder) -> None:
        self._site = site
        self._folder = folder

    def answer(self, offer: Offer, now: datetime, *, is_newest: bool = True) -> Answer:
        name = name_for(offer)
        document = self._site.consents.get(name)
        if document is None:
            self._create(name)
            return Answer(None, ["the owner of the data has not answered this request"])
        if "deletionTimestamp" in document["metadata"]:
            return Answer(None, ["the owner of the data has withdrawn the consent"])
        consent, mistakes = read(name, document)
        if mistakes:
            return Answer(None, ["the owner's consent has a mistake", *map(str, mistakes)])
        try:
            images = self._image_refusals(offer.trainer.image)
            refused = refusals(consent, offer, now) or images
            lacks = [] if refused else list(_lacks(offer, consent.spec))
            lacks += [] if refused else self._allowlist_lacks(document, consent.spec)
            if not refused:
                everyone = (read(*item)[0] for item in self._site.consents.items())
                lacks += ledgers.obstacles(self._folder, offer, consent.spec.give, everyone)
            new = consent.asked(offer, now, [*refused, *lacks])
            new = new.with_ledgers(ledgers.describe(self._folder))
        except Unfit as unfit:
            return Answer(consent, [str(unfit)])
        if is_newest and new.status != consent.status:
            self._write(document, new.status)
        return Answer(new, refused, lacks, has_copy=new.spec.give.base is not None)

    def ask(self, offer: Offer) -> None:
        """Do nothing: an agent on a cluster has no terminal, so the owner answers with `fedtrain
        consent`."""

    def command(self, offer: Offer) -> str:
        return f"fedtrain consent {name_for(offer)} -n {self._site.name}"

    def count(self, offer: Offer, size: int, now: datetime) -> None:
        name = name_for(offer)
        latest = self._site.cluster.object(KIND, self._site.name, name)
        document = self._site.answer_to(latest)
        if document is None:
            raise Refused(f"the consent {name} was deleted")
        consent, mistakes = read(name, document)
        if mistakes:
            raise Refused(f"the consent {name} has a mistake: {mistakes[0]}")
        self._write(document, consent.counted(size, now))

    def _image_refusals(self, image: str | None) -> list[str]:
        """Why the site's cluster would refuse a Job with this image."""
        if image in (None, NO_IMAGE):
            return ["image: the request has none, and this site runs containers"]
        return []

    def _allowlist_lacks(self, document: Object, spec: ConsentSpec) -> list[str]:
        """Why the API server would refuse the consent's Jobs. This ends no running Job, because the
        allowlist is written a moment after the consent, or after the upgrade that brings it."""
        if allowlist.is_listed(self._site.allowlist, document["metadata"], spec):
            return []
        return ["the site's allowlist does not match the consent; run `fedtrain allowlist`"]

    def _create(self, name: str) -> None:
        metadata = {"name": name, "namespace": self._site.name}
        document = {"apiVersion": API_VERSION, "kind": KIND, "metadata": metadata}
        self._site.answer_to(self._site.cluster.create(document, ""), changes=True)

    def _write(self, document: Object, status: ConsentStatus) -> None:
        request = self._site.cluster.put_status(KIND, document, status.to_dict())
        written = self._site.answer_to(request, changes=True)
        self._site.consents[document["metadata"]["name"]] = written


def _lacks(offer: Offer, spec: ConsentSpec) -> Iterator[str]:
    """What the owner must still add to a consent that covers the request."""
    task = offer.task
    if task.roster is not None and spec.give.identity is None:
        yield (
            "the training needs signed updates; name the site's Secret with "
            "`fedtrain consent --identity`"
        )
    if task.roster is None and spec.give.identity is not None:
        yield (
            "the training has no roster, and the consent names an identity; add "
            "spec.privacy.roster, or delete the consent and answer again"
        )
    if spec.give.base is None:
        yield from ask_for_copy(offer)
    holders = (task.sealing or {}).get("holders")
    is_holder = isinstance(holders, list) and task.participant in holders
    if (task.budget is not None or is_holder or task.role is Role.OPEN) and not spec.give.scratch:
        yield "the work needs a scratch volume; name its claim with `fedtrain consent --scratch`"
