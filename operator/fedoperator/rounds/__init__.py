"""Decides what the operator does next for a training. The functions of this package only take and
return values.

    `decide`           Computes what the operator writes next for a training.
    `plan`             Defines the result of `decide`.
    `observed`         Defines the workloads and reports that the operator passes to `decide`.
    `context`          Defines the values that `decide` passes to the other modules.
    `life`             Begins and ends the phases of a round.
    `assignments`      Drops, suspends, resumes and retries the tasks of a round.
    `evidence`         Reads the results of pods into the record of a round.
    `results`          Checks the results that pods report.
    `preparation`      Adds the task that makes participants' folders and the hub of resident pods.
    `fetching`         Adds the task that fetches the base model from the Hugging Face Hub.
    `resident`         Gives further tasks to pods that stay between rounds.
    `selection`        Selects the participants of a round.
    `quarantine`       Leaves out participants that failed in too many rounds in a row.
    `quorum`           Decides when a round stops waiting for updates.
    `openings`         Has sealed updates added up, and asks key holders to open the sum.
    `pinning`          Keeps the tasks of a sealed round equal while the spec is edited.
    `abandonment`      Ends a sealed round whose sum can never be opened.
    `budget`           Ends a training whose participants have spent their privacy budget.
    `missed`           Invites participants again after too few have reported.
    `deadline`         Decides which tasks are late.
    `retry`            Decides which failed tasks are tried again.
    `evaluation`       Decides which participants evaluate a global model.
    `personalization`  Begins the participants' fine-tuning after the last round.
    `alone`            Begins the baseline Alone after the last round.
    `baselines`        Compares the global model with the baselines, for the status.
    `stop`             Decides whether a training ends early, and finds its best models.
    `spread`           Finds the participants with the worst and the best value of each metric.
    `summary`          Computes the status of a training from its rounds.
    `events`           Makes the Kubernetes events of a training.
    `accounting`       Measures the phases of a round and its accelerator time.
    `remarks`          Finds rounds in which something is probably wrong.
    `bounds`           Limits the size of a round's record.
    `workloads`        Describes the pods of a task, from which the operator makes a Job.
"""
