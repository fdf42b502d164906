"""Decides what the operator does next for a training.

In a round, the invited participants train the global model, and their updates are aggregated into
the next one. Each piece of that work is a task, and each attempt at a task runs as a workload.

Read the modules in this order:

1. `observed`, `plan` and `workloads`: what the operator sees, and what it writes and starts.
2. `decide`: one reconciliation from start to end. It passes a `context` to each step.
3. `phases`: the state machine of a round, and when the next round begins.
4. `wake_up`: when to reconcile again although nothing has changed.

Then open the folder for your question. Each imports only the folders below it:

- `status`: what a training reports, and why it waits.
- `output`: checking and writing spec.output.
- `jobs`: which Jobs are created, suspended and deleted, and what they report.
- `model`: what is prepared before round 1, where the model comes from, and what describes it.
- `scores`: evaluation, baselines, early stopping and personalization.
- `participants`: who is invited, late or left out, and how many updates are enough.
- `privacy`: differential privacy budgets and secure aggregation.
- `attempts`: one attempt's result or failure, and its retry.

Everything here is a pure function of its arguments, so the controller, `fedtrain run` and the
forecast all share it. Of the operator's packages, it imports only `verdicts`, `api` and `common`.
"""
