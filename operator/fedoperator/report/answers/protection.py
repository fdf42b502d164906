"""Says which protection is in force: a privacy budget, sealed updates, signatures, or none."""

from collections.abc import Sequence

from fedoperator.api import status_text
from fedoperator.api.privacy import Budget
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.formatting import join_names
from fedoperator.report.html import markup, widgets
from fedoperator.report.html.markup import Cell, Code, Raw, element
from fedoperator.report.text import origin
from fedoperator.verdicts import guarantee, memorization
from fedtrain.contract import (
    GUARANTEE_VERSION,
    MEMORIZATION_CAVEAT,
    MEMORIZATION_LIMITS,
    describe_shared_noise,
)


def list_measures(training: Training) -> list[str]:
    """The protections in force, in a few words each."""
    spec, caveat = training.spec, guarantee.judge_training(training).caveat
    but = f", but {caveat}" if caveat else ""
    measures = [f"privacy budget (epsilon {spec.budget.epsilon:.15g}{but})"] if spec.budget else []
    measures += ["secure aggregation"] if spec.key_holders else []
    return measures + (["signatures"] if spec.roster else [])


def render(training: Training, records: Sequence[FederatedRound] = ()) -> Raw:
    spec, found = training.spec, guarantee.judge_training(training)
    headline = ", ".join(list_measures(training)).capitalize() or "None"
    sent = "Participants send changes to the model (updates), not their records."
    caveats = " ".join(found.explain())
    rows: list[tuple[Cell, Cell]] = [
        ("Differential privacy", _describe_budget(training)),
        ("Earlier training", _describe_earlier(training)),
        ("Caveat", element("b", caveats) if found.caveat else caveats or None),
        ("Secure aggregation", _describe_sealing(training)),
        ("Signatures", _describe_signatures(spec)),
    ]
    if spec.only_evaluates:
        sent, rows = "Nothing is trained, so participants send no updates.", []
    hides = spec.budget is not None or spec.key_holders or spec.only_evaluates
    return widgets.card(
        "Which protection is in force?",
        widgets.answer(headline, sent),
        widgets.facts(
            [
                *rows,
                ("Repeated records", _describe_repeats(training, records)),
                ("Where the data is", _describe_places(spec)),
            ]
        ),
        tone="plain" if hides and not found.caveat else "warn",
        key="privacy",
    )


def _describe_budget(training: Training) -> Cell:
    spec = training.spec
    if spec.budget is None:
        return _none("Nothing limits what the updates or the model reveal about a person.")
    if spec.is_rehearsal:
        return _none(f"The noise is that of epsilon {spec.budget.epsilon:.15g}, as a rehearsal.")
    limits = "The budget covers this training only: not what the initial model was trained on"
    if spec.evaluator is not None:
        limits += ", nor the evaluator's scores"
    if spec.fine_tune is not None:
        limits += ", nor the models that participants adapt for themselves"
    condition = f"The guarantee needs {GUARANTEE_VERSION} at every participant."
    if spec.shares_noise:
        condition += f" It is one {describe_shared_noise()}."
    return markup.join(
        [
            _render_spending(training, spec.budget),
            widgets.paragraph(
                "Added noise limits what the model can reveal about any one person. Epsilon "
                "measures how much that is, and smaller is more private."
            ),
            markup.note(f"Delta is {spec.budget.delta:g}. {limits}. {condition}"),
        ]
    )


def _render_spending(training: Training, budget: Budget) -> Raw:
    spent = status_text.read_spent_epsilon(training.status.epsilon)
    limit = f"{budget.epsilon:.15g}"
    if spent is None:
        return element("b", f"The budget is epsilon {limit} per person; no spending is reported.")
    text = f"Up to epsilon {spent} of {limit} spent per person."
    return markup.join([element("b", text), widgets.bar(float(spent), budget.epsilon, text)])


def _describe_earlier(training: Training) -> Cell:
    earlier = training.status.earlier
    if earlier is None or training.spec.budget is None:
        return None
    return (
        f"The model continues from {origin.name_earlier(earlier)}, whose own budget was "
        f"{earlier.privacy}. The model card lists any before that."
    )


def _describe_sealing(training: Training) -> Cell:
    holders = training.spec.key_holders
    if not holders:
        return _none("The coordinator can read each participant's update.")
    trust = guarantee.judge_spec_sealing(training.spec, training.status).explain()
    names = join_names(holders, 3)
    return markup.join(
        [
            element("b", "Updates are masked,"),
            f" so the coordinator sees only their sum. The key holders are {names}. {trust}",
        ]
    )


def _describe_signatures(spec: TrainingSpec) -> Cell:
    if spec.roster is None:
        return _none("Nobody can prove later who contributed to the model.")
    return markup.join(
        [
            element("b", "Updates are signed,"),
            " so you can check who contributed. The roster of keys has the fingerprint ",
            Code(spec.roster),
            ".",
        ]
    )


def _describe_repeats(training: Training, records: Sequence[FederatedRound]) -> Cell:
    spec = training.spec
    if lines := memorization.describe_rounds(training, records):
        models = (widgets.paragraph(f"After {line}.") for line in lines)
        limits = markup.note(f"An AUC of 0.5 is chance. {MEMORIZATION_LIMITS}")
        caveat = widgets.paragraph(widgets.prose(MEMORIZATION_CAVEAT))
        return markup.join([*models, caveat, limits])
    if spec.memorization is not None:
        return "No figures have been reported."
    if spec.recipe is not None and spec.recipe.info.generates and spec.budget is None:
        return "Not checked. The model may repeat records; see evaluation.memorization."
    return None


def _describe_places(spec: TrainingSpec) -> str:
    hosted = [one.name for one in spec.parties if one.site is None]
    if not hosted:
        return "At each participant's own site."
    where = "on the coordinator's machines, whose administrators can reach it"
    if len(hosted) == len(spec.parties):
        return f"All data is {where}."
    return f"The data of {join_names(hosted, 5)} is {where}. The rest is at its owners' sites."


def _none(consequence: str) -> Raw:
    return markup.join([element("b", "None."), f" {consequence}"])
