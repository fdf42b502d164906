"""The announcement of a training that has succeeded names its result."""

from fedoperator.api.status import Result
from fedoperator.protocol.announcement import Announcement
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
