"""`fedtrain privacy charge | other-people`: answers to a training that a ledger lacks."""

import argparse
from pathlib import Path

from fedoperator.common.errors import UsageError
from fedoperator.owner.ledger import ledger_check, ledger_text
from fedoperator.sites.records.audit import ledger_changes
from fedtrain.contract.spending import PrivateTraining
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import gaps

CHARGE = """\
Count the whole budget of a training whose ledger is lost. The message about the missing training
shows the exact command. You must set your limit first, because this budget would otherwise serve
as one, and be used up. If that training is still running, the participant leaves it."""
OTHER_PEOPLE = """\
Declare that none of the people in a training are in this ledger's data, so that work no longer
waits for its entries. If some are, their epsilon is higher than the ledger says. The message about
the missing training shows the exact command."""


def charge(options: argparse.Namespace) -> int:
    training = PrivateTraining(
        name=options.name,
        uid=options.uid,
        epsilon=options.epsilon,
        delta=options.delta,
        shares_noise=options.shared_noise,
        accepted={},
    )

    def add_charge(known: ledger.Ledger) -> ledger.Ledger:
        charged = gaps.add_whole_budget(known, training, options.participant)
        if charged is known:
            print("That training was charged before, so nothing was added.")
        else:
            _record(options, ledger_changes.CHARGED, epsilon=options.epsilon, delta=options.delta)
        return charged

    try:
        training.check()
        known = ledger.read(_resolve(options.folder))
        if not known.owner_limits:
            loss = ledger_check.find_loss(options.folder)
            raise UsageError(
                "nothing was charged, because without a limit this budget would serve as one and "
                f"be used up; first {gaps.advise_limit(known, loss.limit if loss else None)}"
            )
        ledger.update(known.folder, add_charge)
        lost = ledger_check.describe_loss(options.folder)
    except (ValueError, OSError) as error:
        raise UsageError(f"the training cannot be charged: {error}") from error
    known = ledger_check.read_after_change(_name_whole(options.folder))
    print("\n".join(lost or ledger_text.summarize(known)))
    return 0


def declare_other_people(options: argparse.Namespace) -> int:
    try:
        folder = _resolve(options.folder)
        _record(options, ledger_changes.OTHER_PEOPLE)
        gaps.declare_other_people(folder, {(options.uid, options.participant)})
    except (ledger.LedgerError, OSError) as error:
        raise UsageError(f"the declaration was not written: {error}") from error
    print(f"{options.participant} may now train without the entries of the training {options.uid}.")
    return 0


def _resolve(given: Path) -> Path:
    return gaps.locate_answers(ledger_check.resolve_existing(_name_whole(given)))


def _name_whole(given: Path) -> Path:
    """At a site, an answer belongs to the whole ledger, because the part may not exist yet."""
    site = ledger_check.find_site_ledger(given)
    return given if site is None else site.whole.old_folder


def _record(options: argparse.Namespace, event: str, **fields: float) -> None:
    if (site := ledger_check.find_site_ledger(options.folder)) is not None:
        ledger_changes.record_command(
            site.root, site.name, event, uid=options.uid, participant=options.participant, **fields
        )
