"""Tests which changes of a Job or a training make the operator reconcile."""

import pytest

from fedoperator.controller import predicates
from tests.support.resources.listings import a_condition, a_job


def test_a_job_that_was_only_just_made_is_no_news():
    assert not predicates.job_facts(a_job())
    assert not predicates.job_facts(a_job(ready=1, nodes=2))


@pytest.mark.parametrize("kind", ["SuccessCriteriaMet", "FailureTarget", "Suspended"])
def test_whatever_a_job_has_come_to_is_news(kind):
    assert predicates.job_facts(a_job(a_condition(kind)))


@pytest.mark.parametrize("what", ["failed", "succeeded", "terminating"])
def test_a_pod_that_ended_or_goes_is_news(what):
    job = a_job(nodes=2)
    job["status"][what] = 1
    assert predicates.job_facts(job)


def test_that_a_job_is_over_is_said_twice_and_news_once():
    met, complete = a_condition("SuccessCriteriaMet"), a_condition("Complete")
    assert predicates.job_facts(a_job(met)) == predicates.job_facts(a_job(met, complete))
    assert predicates.job_facts(a_job(met)) != predicates.job_facts(a_job(ready=1))
    assert predicates.job_facts(a_job(met)) != predicates.job_facts(a_job(met, deleting=True))


def test_each_pod_that_ends_is_news():
    job = a_job(nodes=3)
    job["status"]["succeeded"] = 1
    one = predicates.job_facts(job)
    job["status"]["succeeded"] = 2
    assert predicates.job_facts(job) != one


def test_a_job_that_runs_goes_or_was_suspended_by_somebody_is_news():
    suspended = a_job()
    suspended["spec"]["suspend"] = True
    assert all(
        predicates.job_facts(job) for job in (a_job(ready=1), a_job(deleting=True), suspended)
    )


def test_of_a_training_a_new_spec_and_its_deletion_are_news_and_its_status_is_not():
    def training(observed, **meta):
        status = {"observedGeneration": observed} if observed else {}
        return {"metadata": {"generation": 2, **meta}, "status": status}

    assert not predicates.needs_reconcile(training(2))
    assert predicates.needs_reconcile(training(1))
    assert predicates.needs_reconcile(training(None))
    assert predicates.needs_reconcile(training(2, deletionTimestamp="2026-01-01T00:00:00Z"))
