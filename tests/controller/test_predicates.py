"""Tests which changes of a Job or a training make the operator reconcile."""

import pytest

from fedoperator.controller import predicates
from tests.support.resources.listings import a_condition, a_job


def test_a_newly_created_job_triggers_no_reconcile():
    assert not predicates.job_facts(a_job())
    assert not predicates.job_facts(a_job(ready=1, nodes=2))


@pytest.mark.parametrize("kind", ["SuccessCriteriaMet", "FailureTarget", "Suspended"])
def test_every_job_outcome_triggers_a_reconcile(kind):
    assert predicates.job_facts(a_job(a_condition(kind)))


@pytest.mark.parametrize("what", ["failed", "succeeded", "terminating"])
def test_a_pod_that_ends_or_is_deleted_triggers_a_reconcile(what):
    job = a_job(nodes=2)
    job["status"][what] = 1
    assert predicates.job_facts(job)


def test_a_jobs_two_final_conditions_trigger_one_reconcile():
    met, complete = a_condition("SuccessCriteriaMet"), a_condition("Complete")
    assert predicates.job_facts(a_job(met)) == predicates.job_facts(a_job(met, complete))
    assert predicates.job_facts(a_job(met)) != predicates.job_facts(a_job(ready=1))
    assert predicates.job_facts(a_job(met)) != predicates.job_facts(a_job(met, deleting=True))


def test_each_pod_that_ends_triggers_a_reconcile():
    job = a_job(nodes=3)
    job["status"]["succeeded"] = 1
    one = predicates.job_facts(job)
    job["status"]["succeeded"] = 2
    assert predicates.job_facts(job) != one


def test_a_job_that_runs_is_deleted_or_is_suspended_triggers_a_reconcile():
    suspended = a_job()
    suspended["spec"]["suspend"] = True
    assert all(
        predicates.job_facts(job) for job in (a_job(ready=1), a_job(deleting=True), suspended)
    )


def test_a_trainings_new_spec_or_deletion_triggers_a_reconcile_and_its_status_does_not():
    def training(observed, **meta):
        status = {"observedGeneration": observed} if observed else {}
        return {"metadata": {"generation": 2, **meta}, "status": status}

    assert not predicates.needs_reconcile(training(2))
    assert predicates.needs_reconcile(training(1))
    assert predicates.needs_reconcile(training(None))
    assert predicates.needs_reconcile(training(2, deletionTimestamp="2026-01-01T00:00:00Z"))


def test_only_the_end_of_a_task_at_a_site_skips_the_pause():
    running, ended = a_job(ready=1), a_job(a_condition("SuccessCriteriaMet"))
    assert not predicates.is_urgent(ended)
    running["spec"]["managedBy"] = ended["spec"]["managedBy"] = "fedtrain.dev/site"
    assert [predicates.is_urgent(job) for job in (running, ended)] == [False, True]
