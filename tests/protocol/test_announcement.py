"""The announcement of a training that has succeeded names its result."""

import json

import pytest

from fedoperator.api.score_status import FirstUpdates
from fedoperator.api.status import Result
from fedoperator.protocol.announcement import Announcement
from tests.support.rounds.flawed_result import finish_flawed
from tests.support.rounds.simulator import a_cluster


def test_the_final_model_is_the_result() -> None:
    cluster = a_cluster(rounds=3).in_round(2)
    first = cluster.training.status.global_model
    training = cluster.run_to_end().training
    last = Announcement.from_training(training).model
    assert (last.round, last.last_folder) == (3, None)

    status = training.status.replace(result=Result(round=1, model=first))
    written = Announcement.from_training(training.replace(status=status)).to_document()
    best = Announcement.from_document(written).model
    assert (best.round, best.folder, best.last_folder) == (1, first.folder, last.folder)


@pytest.mark.promise
def test_sites_learn_how_many_a_result_lacks_but_neither_names_nor_scores() -> None:
    def announce(accuracy: tuple[float, ...]) -> Announcement:
        training = finish_flawed(accuracy).training
        status = training.status.replace(first_updates=FirstUpdates(usual=1, others={"south": 3}))
        return Announcement.from_training(training.replace(status=status))

    fallen, risen = announce((0.95, 0.6, 0.9, 0.5)), announce((0.1, 0.2, 0.4, 0.3))
    assert fallen == risen
    assert "south" not in json.dumps(fallen.to_document())
    assert Announcement.from_document(fallen.to_document()).model.card.to_document() == {
        "metric": "accuracy",
        "lessIsBetter": False,
        "missingEvaluators": 1,
        "missingUpdates": 1,
    }
