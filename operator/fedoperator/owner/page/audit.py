"""What left the site: a summary of each training, and the audit log in sentences."""

from collections.abc import Iterator, Sequence

from fedoperator.common.formatting import join_first, pluralize
from fedoperator.owner.page import terms
from fedoperator.owner.page.values import Log, LogLine, Sent, SitePage
from fedoperator.report.html import markup, widgets
from fedoperator.report.html.forms import Live
from fedoperator.report.html.markup import Code, Raw, element, join
from fedoperator.report.html.widgets import paragraph
from fedoperator.sites.records.audit.uploads import Kind
from fedtrain.common.sizes import format_bytes

_SHOWN_LINES = 8
_SHOWN_PROBLEMS = 10
_SHOWN_TRAININGS = 200

_LIMITS = (
    "Your site logs each result before it leaves. It counts the bytes itself, but for their "
    "content, noise and masking it relies on the program that you allowed. The log does not have "
    "the reports to the coordinator, which give a task's progress and a one-word reason for a "
    "failure, but never an error's text. Nor does it have what a program sends by itself."
)
_STAYED = "Your test scores and the true number of people stayed at your site."
_KEY_PART = "your help, as a key holder, to open the sums; not from your data"
_CHAIN = (
    "Each entry holds a fingerprint of the one before. Someone who controls your site's storage "
    "could still rewrite them all, so keep a copy of this page. The last fingerprint is "
)


def render(site: SitePage, live: Live | None) -> Raw:
    if (log := site.log) is None:
        return element("p", "The log cannot be read, so this is unknown.", class_="empty")
    cards = [_render_sent(site, sent) for sent in log.sent[:_SHOWN_TRAININGS]]
    if more := len(log.sent[_SHOWN_TRAININGS:]):
        cards.append(markup.note(f"{pluralize(more, 'older training')} are only in the CSV."))
    gap = widgets.notice(terms.explain_unlogged(log.unlogged), tone="warn")
    empty = element("p", "The log lists no result that has left.", class_="empty")
    parts = [_render_verdict(log), gap if log.unlogged else None, *(cards or [empty])]
    return join([*parts, markup.note(_LIMITS), _render_lines(log, live) if log.lines else None])


def _render_verdict(log: Log) -> Raw:
    notes = widgets.bullets(f"Note: {note}." for note in log.notes)
    if not log.problems:
        entries = "its 1 entry" if log.count == 1 else f"its {log.count:,} entries"
        text = f" A check of {entries} found none changed or removed." if log.count else ""
        title = element("strong", "The log is intact." if log.count else "The log is empty.")
        return widgets.notice(paragraph(title, text), notes, tone="good", key="verdict")
    title = element("strong", "The log is not intact.")
    advice = " Do not rely on this section, and have your administrator compare it with a backup."
    problems = list(log.problems[:_SHOWN_PROBLEMS])
    if more := len(log.problems[_SHOWN_PROBLEMS:]):
        problems.append(f"and {more:,} more")
    inside = paragraph(title, advice), widgets.bullets(problems), notes
    return widgets.notice(*inside, tone="bad", key="verdict")


def _render_sent(site: SitePage, sent: Sent) -> Raw:
    # The uid of a charge for a lost ledger ends with a slash and the participant.
    spent = [
        one
        for ledger in site.ledgers
        for one in ledger.trainings
        if one.uid.partition("/")[0] == sent.uid
    ]
    findings = terms.judge_sent(sent, spent)
    first, last = sent.first[:16], sent.last[:16]
    when = first if first == last else f"{first} to {last.removeprefix(first[:11])}"
    has_noise = not sent.updates or findings[0].tone in ("good", "info")
    is_complete = site.log is not None and not (site.log.problems or site.log.unlogged)
    stayed = _STAYED if has_noise and is_complete and not (sent.scores or sent.metrics) else None
    facts = [
        (
            "What was sent",
            join([widgets.bullets(_list_contents(sent, has_noise)), stayed and paragraph(stayed)]),
        ),
        ("How it was protected", join(one.render() for one in findings)),
        ("When", f"{when} UTC; {format_bytes(sent.totals.bytes)} in all, to the coordinator"),
    ]
    tone: widgets.Tone = "bad" if any(one.tone == "bad" for one in findings) else "plain"
    title = terms.name_training(sent.name, sent.uid)
    return widgets.card(title, widgets.facts(facts), tone=tone, key=f"sent-{sent.uid}")


def _list_contents(sent: Sent, has_noise: bool) -> Iterator[Raw]:
    scores = f"the scores {join_first(sent.metrics, 12)}" if sent.metrics else "no scores"
    update = "the changes that training on your data made to the model, not the records themselves"
    if sent.updates > sent.noisy:
        update += ", each with the number of examples" + ("" if sent.scores else f" and {scores}")
    else:
        people = f"a {'noisy ' * has_noise}count of your people"
        more = [people] * sent.totals.has_people + [scores] * bool(sent.metrics and not sent.scores)
        update += f", each with {' and '.join(more)}" if more else ""
    counts = ", and the counts behind the scores" if sent.totals.has_counts else ""
    kinds = sent.totals.kinds
    for count, noun, meaning in (
        (sent.updates, "model update", update),
        (sent.scores, "test result", f"the number of examples and {scores}{counts}"),
        (kinds[Kind.OPENING], "key part", _KEY_PART),
        (kinds[Kind.CONFIRMATION], "confirmation", "only that a task at your site has ended"),
        (kinds[Kind.INITIAL_MODEL], "untrained model", "from which the training started"),
    ):
        if count:
            yield join([element("strong", pluralize(count, noun)), f": {meaning}."])


def _render_lines(log: Log, live: Live | None) -> Raw:
    recent, older = log.lines[:_SHOWN_LINES], log.lines[_SHOWN_LINES:]
    cut = (
        f"Only the last {len(log.lines):,} entries are here. " if len(log.lines) < log.count else ""
    )
    export = join(["Your administrator exports it with ", Code("fedtrain site log --csv"), "."])
    if live is not None:
        url = f"{live.root}site/log.csv"
        export = element("a", "Download the whole log (CSV)", href=url, download=True)
    title = f"{len(older):,} earlier {'entry' if len(older) == 1 else 'entries'}"
    return widgets.card(
        "The log, newest first",
        _render_list(recent, live),
        markup.collapsible(title, _render_list(older, live), key="older") if older else None,
        paragraph(cut, export),
        element("p", _CHAIN, Code(log.last), class_="note"),
        key="entries",
    )


def _render_list(lines: Sequence[LogLine], live: Live | None) -> Raw:
    return element("ol", *(_render_line(line, live) for line in lines), class_="log")


def _render_line(line: LogLine, live: Live | None) -> Raw:
    about = [f"No. {line.number}", line.training, f"round {line.round}" if line.round else ""]
    quotes = widgets.code_block("\n".join(line.quotes)) if live and line.quotes else None
    return element(
        "li",
        element("small", element("time", f"{line.time} UTC"), join(about, " · ")),
        element("div", line.text, markup.note(line.author), quotes),
        class_="bad" if line.is_warning else "info" if line.is_upload else None,
        id=f"entry-{line.number}",
    )
