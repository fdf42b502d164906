"""What a training reports, and why it waits. Start at `training_status`, which builds the status.

- `status_fields`: the counts, metrics and models in the status, and kubectl's columns.
- `training_phase`: whether the training runs, is suspended, has succeeded or has failed.
- `blockers`: the ordered checks that say why a training is blocked, which ask `stuck_tasks`.
- `outlook`: which tasks need help, and whether a blocked training resumes by itself.
- `conditions`: the conditions that `kubectl wait`, Helm and Flux read.
- `output_status`: the status while spec.output is checked or written.
- `events`: the Kubernetes events for each change.
- `warnings`: what is lastingly wrong with a spec or a training, for every view.
- `activity`: how far the running tasks are, which `activity_text` puts into words.
- `expected_end`: when the round and the training will probably end.
- `time_accounting`: how long each phase took, and how much GPU time it used.
"""
