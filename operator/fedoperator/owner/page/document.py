"""Writes the owner's page, as a file or for `fedtrain ui`."""

from fedoperator.common.formatting import pluralize
from fedoperator.owner.page import audit, outcomes, privacy, requests, roster, running
from fedoperator.owner.page.values import SitePage
from fedoperator.report.html import shell, widgets
from fedoperator.report.html.forms import Live
from fedoperator.report.html.markup import Raw, element, join
from fedoperator.report.html.widgets import Tone

_TITLES = {
    "waiting": "What waits for you",
    "running": "What runs now",
    "privacy": "Privacy",
    "results": "What you got",
    "log": "What left your site",
}
_LEDE = (
    "Your site trains a model together with others, without pooling the data. A coordinator leads "
    "each training, and nothing runs here without your consent."
)
_STOPPED = "Your site's agent is not running, so nothing runs, leaves or arrives"
_CUT_OFF = (
    "Your site has no connection to the coordinator, and keeps trying. Meanwhile, no request, "
    "task or base model arrives, and no result leaves."
)


def render(site: SitePage, live: Live | None = None) -> str:
    """The page. Without `live`, it has no buttons, no record and no output of a script."""
    bodies = {
        "waiting": join([running.render_problems(site, live), requests.render(site, live)]),
        "running": running.render(site, live),
        "privacy": privacy.render(site, live),
        "results": outcomes.render(site),
        "log": audit.render(site, live),
    }
    notices = [widgets.notice(widgets.prose(gap), tone="warn") for gap in site.gaps]
    if site.is_stopped and (live or site.waiting or site.running):
        notices.insert(
            0, widgets.notice(widgets.prose(f"{_STOPPED}; {site.restart}."), tone="plain")
        )
    if site.is_cut_off:  # as is usual once a `fedtrain run` has ended
        tone: Tone = "warn" if site.waiting or site.running else "plain"
        notices.insert(0, widgets.notice(_CUT_OFF, tone=tone))
    title = f"Your data at {site.name}"
    header = [widgets.heading(title, _LEDE), _render_tiles(site), element("div", *notices)]
    if live:
        name = element("input", type="text", id="author", autocomplete="off", data_keep=True)
        header.insert(0, element("label", "Your name, for the log ", name, id="author-label"))
    copied = f"Its volume was read at {site.copied:%H:%M:%S} UTC." if site.copied else None
    sections = join(widgets.section(key, _TITLES[key], body) for key, body in bodies.items())
    page = shell.Page(
        title=f"{title} - fedtrain",
        header=join(header),
        body=roster.hide_claims(sections, site),
        footer=join([f"From {site.place}, {site.now:%Y-%m-%d %H:%M} UTC.", copied], " "),
        navigation=_TITLES,
        scripts=["owner.js"] if live else [],
        styles=["owner.css"],
    )
    return shell.render(page, live)


def _render_tiles(site: SitePage) -> Raw:
    """Each section's answer in a few words."""
    held_up = [one for one in site.running if one.problem]
    counts = {"problem": len(held_up), "request": len(site.waiting)}
    waiting = ", ".join(pluralize(count, what) for what, count in counts.items() if count)
    active = len(site.running)
    answers: dict[str, tuple[str, Tone]] = {
        "waiting": (waiting, "warn") if waiting else ("Nothing", "plain"),
        "running": (pluralize(active, "training"), "info") if active else ("Nothing", "plain"),
        "privacy": _summarize_privacy(site),
        "results": _summarize_outcomes(site),
        "log": _summarize_log(site),
    }
    tiles = (
        element(
            "a", element("small", _TITLES[key]), element("b", text), href=f"#{key}", class_=tone
        )
        for key, (text, tone) in answers.items()
    )
    return element("div", *tiles, class_="tiles")


def _summarize_privacy(site: SitePage) -> tuple[str, Tone]:
    if privacy.has_gaps(site):
        is_partly = (
            site.log is None
            or any(sent.noisy for sent in site.log.sent)
            or any(ledger.spent != 0 for ledger in site.ledgers)
        )
        return f"{'Not all' if is_partly else 'Nothing'} is covered by noise", "bad"
    if any(one.is_exempt for ledger in site.ledgers for one in ledger.trainings):
        return "A training is exempt", "bad"
    if any(one.guarantee.caveat for ledger in site.ledgers for one in ledger.trainings):
        return "An epsilon does not hold", "bad"
    if site.log is not None and site.log.unlogged:
        return "Not all is known", "warn"
    if len(site.ledgers) != 1:
        return (f"{len(site.ledgers)} groups of people" if site.ledgers else "No ledger"), "plain"
    return privacy.describe_total(site.ledgers[0]), privacy.choose_tone(site.ledgers[0])


def _summarize_outcomes(site: SitePage) -> tuple[str, Tone]:
    if site.outcomes is None:
        return "Unknown", "warn"
    models = [outcome for outcome in site.outcomes if outcome.folder]
    if len(models) != 1 or len(models[0].scores) != 1:
        return (pluralize(len(models), "model") if models else "No model yet"), "plain"
    (scores,) = models[0].scores.values()
    gain = outcomes.describe_gain(scores, models[0].criterion)
    return f"1 model; {gain.verdict.lower()}", gain.tone


def _summarize_log(site: SitePage) -> tuple[str, Tone]:
    if site.log is None:
        return "Unknown", "warn"
    if site.log.problems:
        return "The log is not intact", "bad"
    if site.log.unlogged:
        return "The log is incomplete", "warn"
    if updates := sum(sent.updates for sent in site.log.sent):
        return f"{updates:,} model {'update' if updates == 1 else 'updates'}", "plain"
    return ("No model update" if site.log.sent else "No result"), "plain"
