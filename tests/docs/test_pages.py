"""The documentation's links, paths and modules exist, and its reference pages are complete."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml
from pydantic.alias_generators import to_camel

from benchmarks.page import RESULTS
from fedtrain.contract import STRATEGIES, VERSION
from generate import hooks
from tests.support.docs import DOCS, ROOT

PAGES = sorted(
    page
    for folder in ("docs", "examples", "charts", "devcluster")
    for page in (ROOT / folder).rglob("*.md")
) + [ROOT / name for name in ("README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md")]

CITED_PATH = re.compile(
    r"`((?:benchmarks|charts|devcluster|docs|examples|generate|manifests|operator|tests|trainer)"
    r"/[\w/.-]*)(?:::(\w+))?`"
)
CITED_MODULE = re.compile(
    r"python3? -m ((?:benchmarks|devcluster|fedoperator|fedtrain|generate|tests)(?:\.\w+)*)"
)


def slug(heading: str) -> str:
    """The anchor that the site and GitHub give to a heading."""
    text = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).replace("`", "").strip().lower()
    return re.sub(r"[-\s]+", "-", re.sub(r"[^\w\s-]", "", text)).strip("-")


def without_code(page: Path) -> str:
    return re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.M | re.S)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_to_files_and_headings_that_exist(page: Path) -> None:
    for target in re.findall(r"\]\((?![a-z]+:)([^)\s]+)\)", without_code(page)):
        path, _, anchor = target.partition("#")
        file = (page.parent / path).resolve() if path else page
        assert file.exists(), target
        if anchor:
            headings = re.findall(r"^#+ (.*)$", without_code(file), re.M)
            assert anchor in map(slug, headings), target


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_cited_paths_tests_and_modules_exist(page: Path) -> None:
    text = page.read_text()
    for path, function in CITED_PATH.findall(text):
        assert (ROOT / path).exists() or ROOT / path == RESULTS, path
        if function:
            definition = rf"^ *(def|async def|void) {function}\("  # in Python or C
            assert re.search(definition, (ROOT / path).read_text(), re.M), f"{path}::{function}"
    for module in CITED_MODULE.findall(text):
        homes = [ROOT.joinpath(top, *module.split(".")) for top in ("", "operator", "trainer")]
        files = [file for home in homes for file in (home / "__main__.py", home.with_suffix(".py"))]
        assert any(file.exists() for file in files), module


@pytest.mark.parametrize("tab", ["Start", "Train", "Operate", "Sites", "Privacy", "Reference"])
def test_a_reader_has_the_same_path_on_the_first_page_and_in_the_navigation(tab: str) -> None:
    """The navigation may continue with pages to look up, such as examples."""
    section = (DOCS / "index.md").read_text().split(f"### {tab}\n")[1].partition("\n#")[0]
    (steps,) = (text for text in section.strip().split("\n\n") if text.startswith("1. "))
    path = [target.removeprefix("../") for target in re.findall(r"\]\((.+?)\)", steps)]
    navigation = (ROOT / "mkdocs.yml").read_text().split(f"\n- {tab}:\n")[1].partition("\n- ")[0]
    assert len(path) > 1
    assert re.findall(r"\S+\.md$", navigation, re.M)[: len(path)] == path


def test_a_page_is_listed_under_its_heading() -> None:
    navigation = re.findall(r"- (.+): (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.M)
    steps = re.findall(r"^1\. .*?\n\n", (DOCS / "index.md").read_text(), re.M | re.S)
    links = re.findall(r"\[(.+?)\]\((.+?)\)", "".join(steps))
    assert len(navigation) > len(links) > 30
    for name, path in navigation + links:
        page = DOCS / path if (DOCS / path).exists() else ROOT / path
        assert re.findall(r"^# (.*)$", without_code(page), re.M) == [name], path


def test_the_table_of_examples_has_every_folder() -> None:
    listed = re.findall(r"^\| \[.+?\]\((\d.+?)\)", (ROOT / "examples/README.md").read_text(), re.M)
    assert listed == sorted(page.parent.name for page in ROOT.glob("examples/*/README.md"))


def test_the_readme_stays_short() -> None:
    assert len((ROOT / "README.md").read_text().split()) <= 1000


def find_old_versions(text: str, current: str = VERSION) -> list[str]:
    """Mentions such as "0.4.0" or "a 0.4 agent" of the versions before `current`."""
    newest = [int(number) for number in current.split(".")]
    found = []
    for match in re.finditer(r"(?<![\d.])(\d+)\.(\d+)(?:\.(\d+)(?!\.?\d)| agent)", text):
        if [int(number) for number in match.groups(default="0")] < newest:
            found.append(match[0])
    return found


def test_old_versions_differ_from_the_current_one_and_from_other_numbers() -> None:
    text = "a 0.4 agent, 0.9.1, 0.10.0, torch 2.6.0, a loss of 0.5, 0.0.0.0, and 0.8.0."
    assert find_old_versions(text, "0.10.0") == ["0.4 agent", "0.9.1", "0.8.0"]


def test_only_the_advisories_the_upgrade_guide_and_the_benchmarks_name_old_versions() -> None:
    readmes = [ROOT / "README.md", *ROOT.glob("examples/*/README.md"), *ROOT.glob("charts/*/*.md")]
    for page in [*readmes, *DOCS.rglob("*.md")]:
        text = page.read_text()
        is_exempt = page.stem in ("advisories", "upgrade") or page.parent.name == "benchmarks"
        if not is_exempt and "<!-- Generated " not in text:
            # Another project's version stands in a link to that project, or right after one.
            prose = re.sub(r"\]\(https:[^)]*\)( [\d.]+)?", "]", text)
            assert find_old_versions(prose) == [], page


def test_every_field_of_a_training_is_in_the_reference() -> None:
    crd = yaml.safe_load((ROOT / "manifests/crds/federatedtrainings.yaml").read_text())
    schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    page = (DOCS / "reference" / "training.md").read_text()
    page += (DOCS / "reference" / "status.md").read_text()
    names = set(_names(schema["properties"]["spec"])) | set(_names(schema["properties"]["status"]))
    assert len(names) > 150
    assert [name for name in names if f"| `{name}` |" not in page] == []


def _names(schema: dict[str, Any]) -> list[str]:
    found = []
    for name, inner in schema.get("properties", {}).items():
        found += [name, *_names(inner)]
    if "items" in schema:
        found += _names(schema["items"])
    return found


def test_every_strategy_cites_its_paper() -> None:
    from fedtrain import strategies

    _, *sections = (DOCS / "reference" / "formulas.md").read_text().split("\n## ")
    with_paper = {text.partition("\n")[0] for text in sections if "arXiv:" in text}
    for name in strategies.STRATEGIES:
        assert name in with_paper, f"the docstring of the module of {name} cites no arXiv paper"


def test_the_table_of_strategies_has_every_strategy_with_its_defaults() -> None:
    page = (DOCS / "reference" / "strategies.md").read_text()
    table = page.partition("| Name |")[2].partition("\n\n")[0]
    documented = {}
    for names, parameters in re.findall(r"^\| (`.+?) \|.*\|(.*)\|$", table, re.M):
        defaults = dict(re.findall(r"`(\w+)`[ f]*\((.+?)\)", parameters))
        for name in re.findall(r"`(\w+)`", names):
            documented[name] = {p: None if d == "n − f" else float(d) for p, d in defaults.items()}
    assert documented == {
        name: {to_camel(parameter): default for parameter, default in info.defaults.items()}
        for name, info in STRATEGIES.items()
    }, "correct the table in docs/reference/strategies.md"


def test_links_that_leave_the_pages_are_names_of_files_or_lead_to_the_repository() -> None:
    source, here = Path("docs/reference/strategies.md"), "reference/strategies.md"

    def linked(text: str, repository: str = "") -> str:
        return hooks.LINK.sub(lambda m: hooks._link(m, source, here, repository), text)

    assert linked("[one](../../Makefile)") == "one"
    assert linked("[one](../../Makefile)", "R") == "[one](R/blob/main/Makefile)"
    assert linked("[of it](../../CHANGELOG.md#a)") == "[of it](../CHANGELOG.md#a)"
    assert linked("[those](../../examples/01-digits)") == "[those](../examples/01-digits/README.md)"
    assert linked("[no](../nowhere.md)") == "[no](../nowhere.md)"
