# Tests for `promtool test rules`: each alert fires in time and ends again.
rule_files: [RULES]
evaluation_interval: 30s
tests:
- name: a training that is blocked for a quarter of an hour alerts until it goes on
  interval: 30s
  input_series:
  - {series: 'fedtrain_training_phase{namespace="h",training="digits",phase="Blocked",instance="a"}', values: '0x4 1x40 0x20'}
  - {series: 'fedtrain_training_phase{namespace="h",training="digits",phase="Training",instance="a"}', values: '1x4 0x40 1x20'}
  - {series: 'fedtrain_training_reason{namespace="h",training="digits",reason="ImagePullFailed",instance="a"}', values: '_x4 1x40 stale'}
  alert_rule_test:
  - {eval_time: 10m, alertname: FedtrainRoundStuck}
  - eval_time: 20m
    alertname: FedtrainRoundStuck
    exp_alerts: &stuck
    - exp_labels: {severity: warning, namespace: h, training: digits}
      exp_annotations:
        summary: A round makes no progress.
        description: >-
          The training digits in h is blocked, or its round takes far longer than expected.
          Its status says what it waits for.
        runbook: docs/how-to/monitoring.md#fedtrainroundstuck
  - {eval_time: 24m, alertname: FedtrainRoundStuck}

- name: a training that waits for its quorum has its own alert
  interval: 30s
  input_series:
  - {series: 'fedtrain_training_phase{namespace="h",training="digits",phase="Blocked"}', values: '1x80'}
  - {series: 'fedtrain_training_reason{namespace="h",training="digits",reason="QuorumMissed"}', values: '1x80'}
  alert_rule_test:
  - {eval_time: 30m, alertname: FedtrainRoundStuck}

- name: a round that takes ten times as long as the last one alerts, unless it is suspended
  interval: 30s
  input_series:
  - {series: 'fedtrain_round_started_timestamp_seconds{namespace="h",training="digits"}', values: '0x130 3900x20'}
  - {series: 'fedtrain_round_started_timestamp_seconds{namespace="h",training="paused"}', values: '0x150'}
  - {series: 'fedtrain_round_duration_seconds{namespace="h",training="digits",phase="Training"}', values: '100x150'}
  - {series: 'fedtrain_round_duration_seconds{namespace="h",training="digits",phase="Aggregating"}', values: '20x150'}
  - {series: 'fedtrain_round_duration_seconds{namespace="h",training="paused",phase="Training"}', values: '1x150'}
  - {series: 'fedtrain_training_phase{namespace="h",training="digits",phase="Suspended"}', values: '0x150'}
  - {series: 'fedtrain_training_phase{namespace="h",training="paused",phase="Suspended"}', values: '1x150'}
  alert_rule_test:
  - {eval_time: 34m, alertname: FedtrainRoundStuck}
  - eval_time: 36m
    alertname: FedtrainRoundStuck
    exp_alerts:
    - exp_labels: {severity: warning, namespace: h, training: digits}
      exp_annotations:
        summary: A round makes no progress.
        description: >-
          The training digits in h is blocked, or its round takes far longer than expected.
          Its status says what it waits for.
        runbook: docs/how-to/monitoring.md#fedtrainroundstuck
  - {eval_time: 66m, alertname: FedtrainRoundStuck}

- name: a first round without progress is not compared with round 0, and alerts after a day
  interval: 4m
  input_series:
  - {series: 'fedtrain_training_phase{namespace="h",training="digits",phase="Training"}', values: '1x12'}
  - {series: 'fedtrain_round_started_timestamp_seconds{namespace="h",training="digits"}', values: '-85200x12'}
  - {series: 'fedtrain_round_duration_seconds{namespace="h",training="digits",phase="Preparing"}', values: '10.8x12'}
  - {series: 'fedtrain_round_duration_seconds{namespace="h",training="digits",phase="Initialising"}', values: '17.8x12'}
  alert_rule_test:
  - {eval_time: 34m, alertname: FedtrainRoundStuck}
  - {eval_time: 36m, alertname: FedtrainRoundStuck, exp_alerts: *stuck}

- name: progress excuses a long round, until its tasks have started over three times
  interval: 30s
  input_series:
  - {series: 'fedtrain_round_started_timestamp_seconds{namespace="h",training="digits"}', values: '0x160'}
  - {series: 'fedtrain_round_duration_seconds{namespace="h",training="digits",phase="Training"}', values: '10x160'}
  - {series: 'fedtrain_task_advanced_timestamp_seconds{namespace="h",training="digits",participant="north",role="train"}', values: '0+30x160'}
  - {series: 'fedtrain_round_retries{namespace="h",training="digits"}', values: '2x119 3x40'}
  alert_rule_test:
  - {eval_time: 74m, alertname: FedtrainRoundStuck}
  - {eval_time: 76m, alertname: FedtrainRoundStuck, exp_alerts: *stuck}

- name: participants whose slow steps overlap do not add up to an alert
  interval: 4m
  input_series:
  - {series: 'fedtrain_task_stage{namespace="h",training="digits",participant="north",role="train",stage="Training"}', values: '1x12'}
  - {series: 'fedtrain_task_stage{namespace="h",training="digits",participant="south",role="train",stage="Training"}', values: '1x12'}
  - {series: 'fedtrain_task_step{namespace="h",training="digits",participant="north",role="train"}', values: '1x3 2x3 3x3 4'}
  - {series: 'fedtrain_task_step{namespace="h",training="digits",participant="south",role="train"}', values: '1x1 2x3 3x3 4x2'}
  - {series: 'fedtrain_task_advanced_timestamp_seconds{namespace="h",training="digits",participant="north",role="train"}', values: '0x3 960x3 1920x3 2880'}
  - {series: 'fedtrain_task_advanced_timestamp_seconds{namespace="h",training="digits",participant="south",role="train"}', values: '0x1 480x3 1440x3 2400x2'}
  alert_rule_test:
  - {eval_time: 31m, alertname: FedtrainRoundStuck}
  - {eval_time: 47m, alertname: FedtrainRoundStuck}

- name: a missed quorum alerts until enough participants have reported
  interval: 30s
  input_series:
  - {series: 'fedtrain_round_quorum_misses{namespace="h",training="digits"}', values: '0x4 2x40'}
  - {series: 'fedtrain_training_phase{namespace="h",training="digits",phase="Aggregating"}', values: '0x20 1x20'}
  alert_rule_test:
  - {eval_time: 3m, alertname: FedtrainQuorumMissed}
  - eval_time: 5m
    alertname: FedtrainQuorumMissed
    exp_alerts:
    - exp_labels: {severity: warning, namespace: h, training: digits}
      exp_annotations:
        summary: Too few participants reported.
        description: >-
          The round in progress of digits in h missed its quorum 2 times. The operator keeps reported
          updates, and invites participants again.
        runbook: docs/how-to/monitoring.md#fedtrainquorummissed
  - {eval_time: 11m, alertname: FedtrainQuorumMissed}

- name: a participant in quarantine alerts until it is invited again
  interval: 30s
  input_series:
  - {series: 'fedtrain_participant_quarantined_until_round{namespace="h",training="digits",participant="north"}', values: '7x10 stale'}
  alert_rule_test:
  - {eval_time: 30s, alertname: FedtrainParticipantQuarantined}
  - eval_time: 2m
    alertname: FedtrainParticipantQuarantined
    exp_alerts:
    - exp_labels: {severity: warning, namespace: h, training: digits, participant: north}
      exp_annotations:
        summary: A participant lost too many rounds and is left out.
        description: >-
          north lost several rounds in a row by its own fault. It is left out of digits in h up to
          round 7.
        runbook: docs/how-to/monitoring.md#fedtrainparticipantquarantined
  - {eval_time: 6m, alertname: FedtrainParticipantQuarantined}

- name: rejected updates alert until an aggregation accepts all updates
  interval: 30s
  input_series:
  - {series: 'fedtrain_aggregation_updates{namespace="h",training="digits",verdict="rejected"}', values: '0x2 3x8 0x10'}
  - {series: 'fedtrain_aggregation_updates{namespace="h",training="digits",verdict="accepted"}', values: '5x20'}
  alert_rule_test:
  - {eval_time: 2m, alertname: FedtrainAggregationRejected}
  - eval_time: 4m
    alertname: FedtrainAggregationRejected
    exp_alerts:
    - exp_labels: {severity: warning, namespace: h, training: digits}
      exp_annotations:
        summary: The last aggregation rejected updates.
        description: >-
          3 updates of digits in h were invalid. The round's record names their participants and the
          reasons.
        runbook: docs/how-to/monitoring.md#fedtrainaggregationrejected
  - {eval_time: 7m, alertname: FedtrainAggregationRejected}

- name: an operator without a leader alerts
  interval: 30s
  input_series:
  - {series: 'fedtrain_operator_leader{instance="a"}', values: '1x10 0x20 1x20'}
  - {series: 'fedtrain_operator_leader{instance="b"}', values: '0x50'}
  alert_rule_test:
  - {eval_time: 8m, alertname: FedtrainOperatorNotReconciling}
  - eval_time: 12m
    alertname: FedtrainOperatorNotReconciling
    exp_alerts: &nobody
    - exp_labels: {severity: critical}
      exp_annotations:
        summary: The operator does not work on trainings.
        description: >-
          No replica of the operator holds the lease, or a training has waited for it for five
          minutes. Pods continue, but no new ones start.
        runbook: docs/how-to/monitoring.md#fedtrainoperatornotreconciling
  - {eval_time: 17m, alertname: FedtrainOperatorNotReconciling}

- name: a leader that looks at no training alerts
  interval: 30s
  input_series:
  - {series: 'fedtrain_operator_leader{instance="a"}', values: '1x60'}
  - {series: 'fedtrain_operator_queue_oldest_seconds{instance="a"}', values: '0x10 301x15 0x20'}
  alert_rule_test:
  - {eval_time: 9m, alertname: FedtrainOperatorNotReconciling}
  - {eval_time: 11m, alertname: FedtrainOperatorNotReconciling, exp_alerts: *nobody}
  - {eval_time: 14m, alertname: FedtrainOperatorNotReconciling}

- name: an exchange with less than a tenth of its space left alerts until there is room
  interval: 30s
  input_series:
  - {series: 'fedtrain_exchange_free_bytes{namespace="h",training="digits"}', values: '500x4 90x10 400x10'}
  - {series: 'fedtrain_exchange_size_bytes{namespace="h",training="digits"}', values: '1000x24'}
  - {series: 'fedtrain_training_reason{namespace="h",training="first",reason="ExchangeFull"}', values: '1x4 stale'}
  alert_rule_test:
  - eval_time: 2m
    alertname: FedtrainExchangeNearlyFull
    exp_alerts:
    - exp_labels: {severity: warning, namespace: h, training: first}
      exp_annotations:
        summary: The exchange is nearly full.
        description: >-
          The volume of first in h has less than a tenth of its space left. Once it is full, no update
          and no model can be published.
        runbook: docs/how-to/monitoring.md#fedtrainexchangenearlyfull
  - eval_time: 4m
    alertname: FedtrainExchangeNearlyFull
    exp_alerts:
    - exp_labels: {severity: warning, namespace: h, training: digits}
      exp_annotations:
        summary: The exchange is nearly full.
        description: >-
          The volume of digits in h has less than a tenth of its space left. Once it is full, no update
          and no model can be published.
        runbook: docs/how-to/monitoring.md#fedtrainexchangenearlyfull
  - {eval_time: 8m, alertname: FedtrainExchangeNearlyFull}

- name: a training that waits for a site has its own alert until the site is back
  interval: 30s
  input_series:
  - {series: 'fedtrain_training_phase{namespace="h",training="digits",phase="Blocked"}', values: '1x80'}
  - {series: 'fedtrain_training_reason{namespace="h",training="digits",reason="SiteAway"}', values: '_x4 1x50 stale'}
  alert_rule_test:
  - {eval_time: 15m, alertname: FedtrainSiteAway}
  - {eval_time: 25m, alertname: FedtrainRoundStuck}
  - eval_time: 20m
    alertname: FedtrainSiteAway
    exp_alerts:
    - exp_labels: {severity: warning, namespace: h, training: digits}
      exp_annotations:
        summary: A training waits for a site that is away.
        description: >-
          The round of digits in h waits for sites whose agents are silent. Its status names them.
          Their pods may still run.
        runbook: docs/how-to/monitoring.md#fedtrainsiteaway
  - {eval_time: 30m, alertname: FedtrainSiteAway}

- name: a gateway that is gone alerts until another one runs
  interval: 30s
  input_series:
  - {series: 'fedtrain_gateway_sites{namespace="h",state="Away",instance="a"}', values: '0x20 stale'}
  - {series: 'fedtrain_gateway_sites{namespace="h",state="Away",instance="b"}', values: '_x60 0x20'}
  alert_rule_test:
  - {eval_time: 14m, alertname: FedtrainGatewayDown}
  - eval_time: 20m
    alertname: FedtrainGatewayDown
    exp_alerts: &gone
    - exp_labels: {severity: critical, namespace: h}
      exp_annotations:
        summary: Sites cannot reach the gateway.
        description: >-
          No gateway runs in h, or Prometheus cannot scrape it. Sites go on with their work, but get
          no new work and cannot send updates.
        runbook: docs/how-to/monitoring.md#fedtraingatewaydown
  - {eval_time: 32m, alertname: FedtrainGatewayDown}

- name: work for a site that finds no gateway alerts
  interval: 30s
  input_series:
  - {series: 'fedtrain_training_reason{namespace="h",training="digits",reason="GatewayMissing"}', values: '1x20 stale'}
  alert_rule_test:
  - {eval_time: 4m, alertname: FedtrainGatewayDown}
  - {eval_time: 6m, alertname: FedtrainGatewayDown, exp_alerts: *gone}
  - {eval_time: 11m, alertname: FedtrainGatewayDown}

- name: a failed training alerts until it is deleted
  interval: 30s
  input_series:
  - {series: 'fedtrain_training_phase{namespace="h",training="digits",phase="Failed"}', values: '0x4 1x10 stale'}
  alert_rule_test:
  - {eval_time: 2m, alertname: FedtrainTrainingFailed}
  - eval_time: 5m
    alertname: FedtrainTrainingFailed
    exp_alerts:
    - exp_labels: {severity: warning, namespace: h, training: digits}
      exp_annotations:
        summary: A training has failed.
        description: The training digits in h has failed, and will not be retried. Its status says why.
        runbook: docs/how-to/monitoring.md#fedtraintrainingfailed
  - {eval_time: 9m, alertname: FedtrainTrainingFailed}

- name: one team's operator alerts although that of another team runs
  interval: 30s
  input_series:
  - {series: 'fedtrain_operator_leader{namespace="a",job="fedtrain"}', values: '1x10 stale'}
  - {series: 'fedtrain_operator_leader{namespace="b",job="fedtrain"}', values: '1x60'}
  alert_rule_test:
  - eval_time: 20m
    alertname: FedtrainOperatorNotReconciling
    exp_alerts:
    - exp_labels: {severity: critical, namespace: a, job: fedtrain}
      exp_annotations:
        summary: The operator does not work on trainings.
        description: >-
          No replica of the operator in a holds the lease, or a training has waited for it for five
          minutes. Pods continue, but no new ones start.
        runbook: docs/how-to/monitoring.md#fedtrainoperatornotreconciling
