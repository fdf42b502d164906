"""Says in a request what a recipe does, and which files, columns and labels it reads."""

from collections.abc import Callable, Iterator, Mapping, Sequence

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.common.formatting import join_first, pluralize, truncate
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.layout import Row, quote, quote_all
from fedoperator.sites.records.consent.recipe_command import RecipeCommand, keep_fitting
from fedtrain.contract import RECIPE_OPTIONS, TEMPLATE_ROLES, list_placeholders

_MAX_LABELS = 12
_MAX_LABEL_LENGTH = 60
_NO_HEAD_START = "That applies only once your agent runs with --resident (site.resident in Helm)."


def list_labels(labels: Sequence[str]) -> str:
    """The first labels, quoted."""
    return join_first([_quote_label(label) for label in labels], _MAX_LABELS)


def _quote_label(label: str) -> str:
    return quote(truncate(label, _MAX_LABEL_LENGTH))


def _list_entries(label_map: Mapping[str, str]) -> str:
    entries = [f"{_quote_label(word)} as {_quote_label(to)}" for word, to in label_map.items()]
    return join_first(entries, _MAX_LABELS)


def abridge_command(allow: Permissions) -> list[str]:
    """The command's words, without a recipe's labels, which can fill many screens."""
    command = RecipeCommand.parse(allow)
    if command is None or not command.read_labels():
        return [*allow.command, *allow.args]
    long = (RECIPE_OPTIONS["labels"].name, RECIPE_OPTIONS["labelMap"].name)
    options = zip(command.options, command.arguments, strict=True)
    words = [word for (name, _), word in options if name not in long]
    return [*command.launcher, *words, *(f"{one}=..." for one in long if command.list_values(one))]


def describe_rows(consent: Consent, spec: ConsentSpec, *, on_cluster: bool) -> Iterator[Row]:
    """What the recipe does under `spec`, unless its arguments could mean something else."""
    allow = spec.allow
    assert allow is not None
    if (command := RecipeCommand.parse(allow)) is not None:
        is_resident = consent.status.resident is not None
        own = command.with_answers(spec.give)
        yield from _describe_task(own, allow, on_cluster, is_resident=is_resident)
        if names := own.list_values(RECIPE_OPTIONS["encoding"].name):
            yield "Encoding", quote(names[-1]) + (" (yours)" if spec.give.encoding else "")
        yield "Columns", describe_columns(command, spec.give)
        yield from _describe_templates(own)
        yield from _describe_labels(command, spec.give)
    elif any("fedtrain.recipes" in word for word in (*allow.command, *allow.args)):
        unusual = "it is started in an unusual way, so only the command says what it reads"
        yield "Recipe", f"{unusual} and who counts as one person"
    yield from _describe_lost_mapping(consent.spec.give, keep_fitting(allow, consent.spec.give))


def _describe_task(
    command: RecipeCommand, allow: Permissions, on_cluster: bool, *, is_resident: bool
) -> Iterator[Row]:
    what = "a LoRA adapter" if command.has_flag("--lora") else "all weights"
    layers = command.list_values(RECIPE_OPTIONS["loraLayers"].name)
    if layers and command.has_flag("--lora"):
        what += f" on the top {quote(layers[-1])} of the model's layers"
    if command.has_flag(RECIPE_OPTIONS["freezeBase"].name):
        what = "only a small part that is added to an existing model"
    # Any image can have a module of that name.
    proviso = " if this image is genuine" if on_cluster else ""
    if allow.only_evaluates:
        yield "Recipe", f"fedtrain's own script{proviso}; it only measures a model on your files"
    else:
        yield "Recipe", f"fedtrain's own script{proviso}; it fine-tunes {what}"
        yield "", f"It {command.info.purpose}."
    given = dict(command.options)
    for setting, option in command.info.options.items():
        if option.request and option.name in given:
            yield "", option.request.format(quote(given[option.name] or ""))
        if setting == "headStart" and command.has_head_start and not is_resident:
            yield "", _NO_HEAD_START
    use = "to read" if allow.only_evaluates and command.list_values("--files") else "to train"
    files = f"{quote_all(command.list_values('--files')) or 'none'} {use}"
    if tests := command.list_values("--test-files"):
        files += f"; {quote_all(tests)} to evaluate"
    if shares := command.list_values("--hold-out"):
        otherwise = "if there are none, " if tests else ""
        files += f"; {otherwise}a share of {quote(shares[-1])} is held out to evaluate"
    yield "Files", files


def describe_columns(
    command: RecipeCommand, give: SiteSettings, quote_name: Callable[[str], str] = quote
) -> str:
    """The columns that a recipe reads, except the person's."""
    info, pairs = command.info, command.with_answers(give).list_columns()
    own = [] if give.columns is None else give.columns.list_pairs()
    templates = command.with_answers(give).read_templates()
    roles = {*dict(pairs), *templates} - {"context", *info.optional_columns}
    groups = [group for group in info.columns if roles <= set(group)]
    parts, renamed = [], (give.placeholders or {}).values()
    for role in sorted(templates, key=TEMPLATE_ROLES.index):
        fields = list_placeholders({role: templates[role]})
        shown = (quote_name(name) + (" (yours)" if name in renamed else "") for name in fields)
        parts.append(f"{' and '.join(shown)} in the {role}")
    parts += [
        f"{quote_name(name)} as {quote(role)}{' (yours)' if (role, name) in own else ''}"
        for role, name in pairs
    ]
    if len(groups) == 1:
        unnamed = (role for role in groups[0] if role not in roles)
        parts += [
            f"{' or '.join(map(quote_name, info.list_names(role)))} as {role}" for role in unnamed
        ]
    elif groups:
        names = (name for group in groups for role in group for name in info.list_names(role))
        *others, last = info.usual_columns or dict.fromkeys(names)
        parts.append(f"those that exist of {', '.join(others)} and {last}")
    if "images" in command.roles and "images" not in dict(pairs):
        parts.append("image or images as images")
    return ", ".join(parts)


def list_renamable(command: RecipeCommand) -> str:
    """What may precede the = in --column, for a command with templates."""
    roles = [role for role in command.roles if role != "patient"]
    names = [f"{{{name}}}" if name in command.roles else name for name in command.placeholders]
    return quote_all([*names, *roles])


def _describe_templates(command: RecipeCommand) -> Iterator[Row]:
    """They are never shortened, because the model gets their fixed words too."""
    templates = command.read_templates()
    for role in sorted(templates, key=TEMPLATE_ROLES.index):
        yield role.capitalize(), quote(templates[role])
    if templates:
        yield "", "Each record fills the braces, and the model also gets any words around them."


def _describe_labels(command: RecipeCommand, give: SiteSettings) -> Iterator[Row]:
    if not (labels := command.read_labels()):
        return
    has_several = command.has_flag(RECIPE_OPTIONS["multiLabel"].name)
    each = ", of which a record may have several" if has_several else ""
    yield "Labels", f"{pluralize(len(labels), 'label')}{each}: {list_labels(labels)}"
    if theirs := command.read_label_map():
        yield "", f"The coordinator reads {_list_entries(theirs)}."
    if give.label_map:
        yield "", f"You read {_list_entries(give.label_map)}."
    texts = (*labels, *theirs, *theirs.values())
    if max(len(labels), len(theirs)) > _MAX_LABELS or max(map(len, texts)) > _MAX_LABEL_LENGTH:
        yield "", "The full text is in the consent's status.asked.args."


def _describe_lost_mapping(old: SiteSettings, new: SiteSettings) -> Iterator[Row]:
    before, after = ([] if one.columns is None else one.columns.list_pairs() for one in (old, new))
    lost = [f"{quote(name)} as {role}" for role, name in before if (role, name) not in after]
    for placeholder, name in (old.placeholders or {}).items():
        if placeholder not in (new.placeholders or {}):
            lost.append(f"{quote(name)} as {quote(placeholder)}")
    kept = new.label_map or {}
    if entries := {word: to for word, to in (old.label_map or {}).items() if word not in kept}:
        lost.append(_list_entries(entries))
    if old.file and not new.file:
        lost.append(f"file {quote(old.file)}")
    if old.encoding and not new.encoding:
        lost.append(f"encoding {old.encoding}")
    if lost:
        yield "Mapping", f"This request cannot use your {', '.join(lost)}, which would be removed."
