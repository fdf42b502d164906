"""The committed generated files are equal to newly generated files."""

import dataclasses
from pathlib import Path

import pytest

from devcluster import binaries, settings
from generate import __main__ as generate

# tests/chart compares the plain install file, whose generation needs helm.
WITHOUT_HELM = [kind for kind in generate.KINDS if kind != "install"]


@pytest.mark.parametrize("kind", WITHOUT_HELM)
def test_the_committed_files_are_the_generated_ones(
    capsys: pytest.CaptureFixture[str], kind: str
) -> None:
    assert generate.main([kind, "--check"]) == 0, f"run `make manifests`\n{capsys.readouterr().out}"


def test_a_file_that_was_edited_by_hand_is_found(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert generate.main(["metrics"], tmp_path) == 0
    assert generate.main(["metrics", "--check"], tmp_path) == 0
    file = tmp_path / "docs" / "reference" / "metrics.md"
    file.write_text(file.read_text().replace("# Metrics", "# Numbers"))
    assert generate.main(["metrics", "--check"], tmp_path) == 1
    assert "-# Numbers" in capsys.readouterr().out


def test_an_unknown_kind_is_refused_with_the_known_ones(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(SystemExit):
        generate.main(["pages"])
    assert "pages is not a kind; use one of crds, values," in capsys.readouterr().err


@pytest.mark.release
@pytest.mark.thorough
def test_without_go_all_other_files_are_written_and_a_message_says_what_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for cached in (binaries._built_into, binaries._go_version):
        cached.cache_clear()
    without_assets = dataclasses.replace(settings.settings(), assets=None, cache=tmp_path / "cache")
    monkeypatch.setattr(settings, "settings", lambda: without_assets)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert generate.main([], tmp_path) == 1
    assert capsys.readouterr().err.endswith(
        "cannot generate the kind install: go is not installed; install Go, with which devcluster "
        "builds its programs\n"
    )
    assert (tmp_path / "docs/reference/cli.md").exists()
