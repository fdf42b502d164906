"""Refuses members that have no label in common, since they mostly have other words for the same."""

from collections.abc import Collection, Mapping, Sequence

from fedtrain.recipes.splitting.discovery import UndeclaredError

_MOST_SHOWN = 8


def check_shared(by_file: Mapping[str, Collection[str]], labels: Sequence[str]) -> None:
    """Raise UndeclaredError unless common labels link all files that have any."""
    groups = _group_files(by_file)
    if len(groups) < 2:
        return
    lines = ["these files share no label, so the model would learn to tell them apart:"]
    for files in groups:
        own = {label for file in files for label in by_file[file]}
        shown = ", ".join([repr(label[:40]) for label in labels if label in own][:_MOST_SHOWN])
        more = f" and {len(own) - _MOST_SHOWN:,} more" if len(own) > _MOST_SHOWN else ""
        lines.append(f"  {', '.join(files)}: {shown}{more}")
    lines.append(
        "If some of these words mean the same, use one of them in all files. If they are all "
        "different labels, list them with --labels."
    )
    has_commas = any("," in label for label in labels)
    values = labels if has_commas else [",".join(labels)]
    raise UndeclaredError("\n".join(lines), [f"--labels={value}" for value in values])


def _group_files(by_file: Mapping[str, Collection[str]]) -> list[list[str]]:
    groups: list[list[str]] = []
    for file, labels in by_file.items():
        if not (own := set(labels)):
            continue
        linked = [g for g in groups if any(own.intersection(by_file[other]) for other in g)]
        joined = [other for group in linked for other in group]
        groups = [*(group for group in groups if group not in linked), [*joined, file]]
    return groups
