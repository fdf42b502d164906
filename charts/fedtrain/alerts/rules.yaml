# Alerts for Prometheus. Each has a runbook in docs/how-to/monitoring.md and a test in
# tests/chart/alerts_test.yaml. The chart limits these rules to its namespaces, and puts them into a
# PrometheusRule. A Prometheus without the Prometheus Operator can read this file directly.
groups:
- name: fedtrain
  rules:
  - alert: FedtrainTrainingFailed
    expr: max by (namespace, training) (fedtrain_training_phase{phase="Failed"}) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: A training has failed.
      description: >-
        The training {{ $labels.training }} in {{ $labels.namespace }} has failed, and will not be
        retried. Its status says why.
      runbook: docs/how-to/monitoring.md#fedtraintrainingfailed

  - alert: FedtrainRoundStuck
    # 1. The training is Blocked.
    # 2. A participant has trained a step, and none for 5 + 15 minutes.
    # 3. No progress says that all is well, and the round takes ten times as long as the last one
    #    with training in it, or a day if there is none. Tasks that start over and over advance too,
    #    so progress does not excuse a round with three retries. A queue may make a round take any
    #    time, so a round that has waited in one gets a day, too.
    expr: |
      max by (namespace, training) (fedtrain_training_phase{phase="Blocked"}) == 1
        unless on (namespace, training) fedtrain_training_reason{reason=~"QuorumMissed|SiteAway"}
      or
      max by (namespace, training, participant) (
        time() - max by (namespace, training, participant, role) (
          fedtrain_task_advanced_timestamp_seconds)
        and on (namespace, training, participant, role) fedtrain_task_stage{stage="Training"}
        and on (namespace, training, participant, role) fedtrain_task_step > 0) > 300
      or
      time() - max by (namespace, training) (fedtrain_round_started_timestamp_seconds)
        > (10 * sum by (namespace, training) (
            max by (namespace, training, phase) (fedtrain_round_duration_seconds))
          and on (namespace, training) fedtrain_round_duration_seconds{phase="Training"}
          unless on (namespace, training) (
            last_over_time(fedtrain_training_reason{reason="Queued"}[1d]))
          or 86400 * group by (namespace, training) (fedtrain_round_started_timestamp_seconds))
        unless on (namespace, training) (
          (time() - fedtrain_task_advanced_timestamp_seconds < 1200
            or fedtrain_task_stage{stage="Training"}
              and on (namespace, training, participant, role) fedtrain_task_step > 0)
          unless on (namespace, training) fedtrain_round_retries >= 3)
        unless on (namespace, training)
          fedtrain_training_phase{phase=~"Suspended|Blocked|Succeeded|Failed"} == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A round makes no progress.
      description: >-
        The training {{ $labels.training }} in {{ $labels.namespace }}
        {{ with $labels.participant }}has had no step from {{ . }} for 20 minutes{{ else }}is blocked,
        or its round takes far longer than expected{{ end }}. Its status says what it waits for.
      runbook: docs/how-to/monitoring.md#fedtrainroundstuck

  - alert: FedtrainQuorumMissed
    expr: |
      max by (namespace, training) (fedtrain_round_quorum_misses) > 0
        unless on (namespace, training) fedtrain_training_phase{
          phase=~"Aggregating|Evaluating|Personalizing|Exporting|Suspended|Succeeded|Failed"} == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Too few participants reported.
      description: >-
        The round in progress of {{ $labels.training }} in {{ $labels.namespace }} missed its quorum
        {{ $value }} times. The operator keeps reported updates, and invites participants again.
      runbook: docs/how-to/monitoring.md#fedtrainquorummissed

  - alert: FedtrainParticipantQuarantined
    expr: |
      max by (namespace, training, participant) (fedtrain_participant_quarantined_until_round) > 0
        unless on (namespace, training) fedtrain_training_phase{phase=~"Succeeded|Failed"} == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: A participant lost too many rounds and is left out.
      description: >-
        {{ $labels.participant }} lost several rounds in a row by its own fault. It is left out of
        {{ $labels.training }} in {{ $labels.namespace }} up to round {{ $value }}.
      runbook: docs/how-to/monitoring.md#fedtrainparticipantquarantined

  - alert: FedtrainAggregationRejected
    expr: |
      max by (namespace, training) (fedtrain_aggregation_updates{verdict="rejected"}) > 0
        unless on (namespace, training) fedtrain_training_phase{phase=~"Succeeded|Failed"} == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The last aggregation rejected updates.
      description: >-
        {{ $value }} updates of {{ $labels.training }} in {{ $labels.namespace }} were invalid. The
        round's record names their participants and the reasons.
      runbook: docs/how-to/monitoring.md#fedtrainaggregationrejected

  - alert: FedtrainOperatorNotReconciling
    # One of the operators that were there within a day has no leader, or there is none at all.
    expr: |
      (group by (namespace, job) (last_over_time(fedtrain_operator_leader[1d]))
        unless group by (namespace, job) (fedtrain_operator_leader == 1)
        or on () absent(fedtrain_operator_leader == 1))
      or max by (namespace, job) (fedtrain_operator_queue_oldest_seconds) > 300
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: The operator does not work on trainings.
      description: >-
        No replica of the operator{{ with $labels.namespace }} in {{ . }}{{ end }} holds the lease, or
        a training has waited for it for five minutes. Pods continue, but no new ones start.
      runbook: docs/how-to/monitoring.md#fedtrainoperatornotreconciling

  - alert: FedtrainExchangeNearlyFull
    # The free space after the last aggregation, or a task that found the volume full.
    expr: |
      (min by (namespace, training) (fedtrain_exchange_free_bytes)
        / max by (namespace, training) (fedtrain_exchange_size_bytes) < 0.1
        or max by (namespace, training) (fedtrain_training_reason{reason="ExchangeFull"}) == 1)
        unless on (namespace, training) fedtrain_training_phase{phase=~"Succeeded|Failed"} == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The exchange is nearly full.
      description: >-
        The volume of {{ $labels.training }} in {{ $labels.namespace }} has less than a tenth of its
        space left. Once it is full, no update and no model can be published.
      runbook: docs/how-to/monitoring.md#fedtrainexchangenearlyfull

  - alert: FedtrainSiteAway
    expr: max by (namespace, training) (fedtrain_training_reason{reason="SiteAway"}) == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A training waits for a site that is away.
      description: >-
        The round of {{ $labels.training }} in {{ $labels.namespace }} waits for sites whose agents
        are silent. Its status names them. Their pods may still run.
      runbook: docs/how-to/monitoring.md#fedtrainsiteaway

  - alert: FedtrainGatewayDown
    # A gateway that was there within a day is gone, or the work for a site finds no gateway.
    expr: |
      group by (namespace) (last_over_time(fedtrain_gateway_sites[1d]))
        unless group by (namespace) (fedtrain_gateway_sites)
      or
      max by (namespace) (fedtrain_training_reason{reason="GatewayMissing"}) == 1
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: Sites cannot reach the gateway.
      description: >-
        No gateway runs in {{ $labels.namespace }}, or Prometheus cannot scrape it. Sites go on with
        their work, but get no new work and cannot send updates.
      runbook: docs/how-to/monitoring.md#fedtraingatewaydown
