"""Opens the update files whose receipts and headers are valid, in agreement with all shards."""

import os
from collections.abc import Iterable
from contextlib import ExitStack

from fedtrain.aggregation.reduce.update_reader import Update
from fedtrain.aggregation.shard_report import PassReport, Rejection, merge_reports
from fedtrain.aggregation.sharding.peers import Peers
from fedtrain.aggregation.validate import headers
from fedtrain.aggregation.validate.acceptance import Candidates, reject_and_log
from fedtrain.aggregation.validate.values import InvalidUpdate
from fedtrain.contract import UPDATE_FILE
from fedtrain.files.layout import TensorFileError
from fedtrain.files.tensorfile import open_regular


def load_updates(
    required: headers.Requirements,
    attempts: Iterable[tuple[str, int]],
    threads: int,
    peers: Peers,
    opened: ExitStack,
) -> tuple[Candidates, dict[int, Update]]:
    """Inspect the updates. Return the verdicts, and the valid updates' files by number."""
    attempts = tuple(sorted(attempts))
    updates, claims, rejections = {}, [], []
    for number, one in enumerate(headers.inspect_all(required, attempts, threads)):
        if isinstance(one, Rejection):
            rejections.append(one)
            continue
        try:
            fd = _open_update(required, *attempts[number])
        except (InvalidUpdate, TensorFileError) as error:
            rejections.append(Rejection(candidate=number, reason=error.reason, sentence=str(error)))
            continue
        opened.callback(os.close, fd)
        updates[number] = Update(number, fd, one.offsets)
        claims.append(one.claim)
    own = PassReport(refusals=tuple(rejections), claims=tuple(claims))
    report = merge_reports(peers.all_gather(0, own))
    candidates = Candidates(attempts=attempts, claims={c.candidate: c for c in report.claims})
    return reject_and_log(candidates, report.refusals), updates


def _open_update(required: headers.Requirements, participant: str, attempt: int) -> int:
    folder = headers.open_folder(required.root, required.folder(participant, attempt))
    try:
        return open_regular(UPDATE_FILE, folder)
    finally:
        os.close(folder)
