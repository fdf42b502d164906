"""`fedtrain consent NAME`: answer a coordinator that asks to work with your data."""

import argparse
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from fedoperator.api.base import NAME_LIMIT, NAME_PATTERN
from fedoperator.cli import parsing as common
from fedoperator.common import escape
from fedoperator.common.errors import UsageError

if TYPE_CHECKING:
    from fedoperator.api.consent import ConsentSpec
    from fedoperator.cli.commands.consent.cluster_store import ClusterConsentStore
    from fedoperator.sites.agent.consent.file_store import FileConsentStore

DATA = "DATA"
"""Environment variable that gives a training script the folder of --data if the site has no
Kubernetes."""

DESCRIPTION = """\
Show the last request of a coordinator in full, and ask whether to allow it. The answer is saved in
the FederatedConsent NAME of the site's cluster. Without Kubernetes, --out names the folder of
`fedtrain site run`, and the answer is saved in DIR/consents/NAME.yaml. You may also edit the object
or the file, which the site's agent reads at once.

A request that differs from the allowed one needs a new answer. To withdraw a consent, refuse the
training, or delete the FederatedConsent or the file: the work then ends, and nothing is sent."""


def add_parser(commands: common.Commands) -> None:
    parser = common.add_command(
        commands,
        "consent",
        help="allow or refuse a training at your site",
        description=DESCRIPTION,
        exits={0: "the answer is saved"},
    )
    parser.add_argument(
        "name", metavar="NAME", help="TRAINING.PARTICIPANT, as in `kubectl get fedc`"
    )
    parser.add_argument(
        "--data",
        metavar="CLAIM",
        help=(
            "claim with the data, which the script finds in /data; with --out a folder, whose path "
            f"is in the variable {DATA}"
        ),
    )
    parser.add_argument(
        "--base",
        metavar="CLAIM",
        help=(
            "claim with your own copy of the base model, with --out a folder; default: download it "
            "from the gateway if the training names it by model.base.hub"
        ),
    )
    parser.add_argument(
        "--scratch",
        metavar="CLAIM",
        help="claim for files that stay at the site; a privacy budget and key holders need it",
    )
    parser.add_argument(
        "--identity",
        metavar="SECRET",
        help="Secret with the participant's identity, if the training has a roster",
    )
    parser.add_argument(
        "--ledger",
        metavar="NAME",
        type=_ledger,
        help="privacy ledger of a separate group of patients; `default` is the site's common one",
    )
    common.add_cluster_flags(parser)
    parser.add_argument(
        "--out", metavar="DIR", type=Path, help="folder of `fedtrain site run`, without Kubernetes"
    )
    answer = parser.add_mutually_exclusive_group()
    answer.add_argument(
        "--until", metavar="DATE", type=_parse_date, help="end of the consent; default: in one year"
    )
    answer.add_argument(
        "--refuse", action="store_true", help="refuse the training, and ask nothing"
    )
    parser.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    from fedoperator.sites.agent.consent import prompt

    consents = _open_store(options)
    consent = consents.read(options.name)
    spec = prompt.refuse_spec(consent)
    if not options.refuse:
        wanted = prompt.allow_spec(
            consent, options.until or datetime.now(UTC) + prompt.DEFAULT_VALIDITY
        )
        if options.data is not None:
            wanted = _with_data(wanted, options.data, is_claim=options.out is None)
        if options.base is not None:
            wanted = _with_base(wanted, options.base, is_claim=options.out is None)
        wanted = _with_volumes(wanted, options)
        if options.ledger is not None:
            give = wanted.give.model_copy(update={"ledger": options.ledger})
            wanted = wanted.model_copy(update={"give": give})
        try:
            agreed = prompt.ask(consent, wanted, consents.site)
        except EOFError as error:
            raise UsageError("nobody has answered, so nothing is saved; use a terminal") from error
        spec = wanted if agreed else prompt.decline_spec(consent)
    consents.save(options.name, spec)
    print(escape.line(f"{options.name} {_describe_answer(spec, changed=spec != consent.spec)}"))
    return 0


def _open_store(options: argparse.Namespace) -> "FileConsentStore | ClusterConsentStore":
    """The object that reads and saves consents: in the folder of --out if given, otherwise on the
    site's cluster."""
    if options.out is not None:
        from fedoperator.sites.agent.consent.file_store import FileConsentStore

        return FileConsentStore(options.out.resolve() / "consents")
    from fedoperator.cli.commands.consent.cluster_store import ClusterConsentStore
    from fedoperator.client.kube import KubeClient

    return ClusterConsentStore(KubeClient(options.namespace, options.kubeconfig, options.context))


def _with_data(spec: "ConsentSpec", data: str, *, is_claim: bool) -> "ConsentSpec":
    """A copy of the consent's spec that gives the training script the claim or folder of --data."""
    from fedoperator.api.training import Data

    if is_claim:
        try:
            given: dict[str, object] = {"data": Data(claim_name=data)}
        except ValueError as error:
            raise UsageError(f"--data {data!r} is not the name of a claim") from error
    elif Path(data).is_dir():
        given = {"env": {**spec.give.env, DATA: str(Path(data).resolve())}}
    else:
        raise UsageError(f"--data {data!r} is not a folder; name an existing one")
    return spec.model_copy(update={"give": spec.give.model_copy(update=given)})


def _with_base(spec: "ConsentSpec", base: str, *, is_claim: bool) -> "ConsentSpec":
    """A copy of the consent's spec that names the claim or folder of --base."""
    from fedoperator.api.adapters import BaseCopy

    if is_claim:
        try:
            given: dict[str, object] = {"base": BaseCopy(claim_name=base)}
        except ValueError as error:
            raise UsageError(f"--base {base!r} is not the name of a claim") from error
    elif Path(base).is_dir():
        given = {"base_folder": str(Path(base).resolve())}
    else:
        raise UsageError(f"--base {base!r} is not a folder; name an existing one")
    return spec.model_copy(update={"give": spec.give.model_copy(update=given)})


def _with_volumes(spec: "ConsentSpec", options: argparse.Namespace) -> "ConsentSpec":
    """A copy of the consent's spec that names the claim of --scratch and the Secret of --identity.
    Raises Refused."""
    from fedoperator.api.secure_aggregation import PartyIdentity
    from fedoperator.api.training import Scratch

    given: dict[str, object] = {}
    for name, make, instead in (
        (
            "scratch",
            lambda text: Scratch(claim_name=text),
            "the agent's folder has the scratch",
        ),
        (
            "identity",
            lambda text: PartyIdentity(secret_name=text),
            "give the folder to `fedtrain site run --identity`",
        ),
    ):
        text = getattr(options, name)
        if text is None:
            continue
        if options.out is not None:
            raise UsageError(f"--{name} is for a cluster; without Kubernetes, {instead}")
        try:
            given[name] = make(text)
        except ValueError as error:
            raise UsageError(f"--{name} {text!r} is not the name of an object") from error
    return spec.model_copy(update={"give": spec.give.model_copy(update=given)})


def _describe_answer(spec: "ConsentSpec", *, changed: bool) -> str:
    if spec.allow is None:
        return "is refused"
    if not changed:
        return "keeps its present consent; --refuse withdraws it"
    return f"is allowed until {spec.allow.until:%Y-%m-%d}"


def _ledger(text: str) -> str:
    if len(text) > NAME_LIMIT or not re.fullmatch(NAME_PATTERN, text):
        sentence = f"use at most {NAME_LIMIT} lower-case letters, digits and -"
        raise argparse.ArgumentTypeError(f"{text!r} is not the name of a ledger; {sentence}")
    return text


def _parse_date(text: str) -> datetime:
    try:
        given = datetime.fromisoformat(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r} is not a date like 2027-06-30") from error
    given = given if given.tzinfo else given.replace(tzinfo=UTC)
    if given <= datetime.now(UTC):
        raise argparse.ArgumentTypeError(f"{text!r} is over already; name a later date")
    return given
