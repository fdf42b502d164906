"""The owner's page says why a real agent cannot start its next task."""

import pytest
from playwright.sync_api import expect

from fedoperator.cli.main import main
from tests.support.sites.agent import Agent, agent, over
from tests.support.ui import by_id, press, serving, type_into

__all__ = ["agent"]  # a fixture
pytestmark = [pytest.mark.processes, pytest.mark.release]

RECIPE = ["python", "-m", "fedtrain.recipes.sft", "--files=train.csv", "--test-files=test.csv"]


def test_a_data_folder_that_is_gone_waits_for_the_owner(agent: Agent, reader, capsys) -> None:
    (data := agent.home / "data").mkdir()
    for name in ("train.csv", "test.csv"):
        (data / name).write_text(f"prompt,completion\nWhat is this?,It is {name}\n")
    agent.start("--yes", DATA=str(data))
    coordinator, model = agent.coordinator, agent.coordinator.model()
    over(agent, coordinator.offer("north", model, command=RECIPE))  # it now knows the files
    moved = data.rename(agent.home / "moved")
    second = coordinator.offer("north", model, number=2, command=RECIPE)
    with serving(f"--out={agent.out}") as ui, reader.reading(ui.link) as page:
        card, tile = by_id(page, "running-digits.north"), page.locator(".tiles a").first
        expect(page.locator("#waiting")).to_contain_text("is gone")
        expect(tile).to_contain_text("1 problem")
        expect(card.locator("h3")).to_contain_text("Held up")
        assert main(["describe", str(agent.out)]) == 0
        assert "is gone" in capsys.readouterr().out
        assert str(data) not in coordinator.progress(second).message
        card.get_by_text("Change settings", exact=True).click()
        type_into(card.get_by_label("Data folder"), f"{moved}-typo")
        expect(card).to_contain_text("is not a folder")
        type_into(card.get_by_label("Data folder"), str(moved))
        expect(card).to_contain_text("Found train.csv and test.csv")
        press(card, "Save settings")
        expect(tile).to_contain_text("Nothing")
