"""The guide to containers shows the invitation's command, and mounts the same for every engine."""

import re
import shlex

from fedoperator.cli import main
from fedoperator.common import container_command
from fedtrain.contract import VERSION
from tests.support.docs import DOCS, blocks

PAGE = DOCS / "how-to" / "site-container.md"


def test_the_page_shows_the_command_that_invite_prints() -> None:
    image = f"registry.example.com/fedtrain/recipes:{VERSION}"
    printed = container_command.format_site_command(image, "fedtrain1.north.…")
    assert next(blocks(PAGE, "console"))[1] == f"$ {printed}\n"


def test_every_engine_gets_the_same_folders_and_a_valid_command() -> None:
    texts = [text for language in ("console", "sh") for _, text in blocks(PAGE, language)]
    assert len(texts) == 3
    for text in texts:
        mounts = re.findall(r"--(?:volume|bind) (\S+)", text)
        assert mounts == [f"~/.fedtrain:{container_command.HOME}", "/srv/data:/srv/data:ro"]
        (command,) = re.findall(r" fedtrain (site run.*)", text)
        assert main.build_parser().parse_args(shlex.split(command)).out is None
