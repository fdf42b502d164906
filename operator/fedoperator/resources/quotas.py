"""Recognizes a ResourceQuota that counts finished Jobs or pods, which fedtrain keeps."""

import re
from dataclasses import replace

from fedoperator.resources.labels import TRAINING_LABEL
from fedoperator.rounds.observed import Problem

_EXCEEDS_COUNT = re.compile(r"exceeded quota: \S+ requested: \S*count/(jobs\.batch|pods)=")
"""How the API server words it. Unlike `count/pods`, a quota on `pods` leaves out finished ones."""


def explain(problem: Problem) -> Problem:
    """The problem with its remedy, if it is such a quota."""
    if not _EXCEEDS_COUNT.search(problem.message):
        return problem
    remedy = (
        "finished Jobs count, so the operator deletes this training's, except for its last "
        "failures. If this lasts, raise the quota, or delete the Jobs of a finished training with "
        f"`kubectl delete jobs -l {TRAINING_LABEL}=NAME`"
    )
    return replace(problem, message=f"{problem.message[:1700]}; {remedy}", exceeds_count=True)
