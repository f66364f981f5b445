# Rules for Prometheus, with or without its operator. docs/runbook.md explains each alert and what to do.
groups:
  - name: assay
    interval: 30s
    rules:
      - record: assay:tokens:rate1m
        expr: sum by (namespace, model, tenant) (rate(assay_gateway_tokens_total[1m]))
      - record: assay:conversations:rate5m
        expr: sum by (namespace, model, status) (rate(assay_gateway_conversations_total[5m]))
      # share of conversations that failed for reasons other than their input
      - record: assay:failed:ratio5m
        expr: >-
          sum by (namespace, model) (assay:conversations:rate5m{status=~"internal|unavailable|deadline_exceeded"})
          / (sum by (namespace, model) (assay:conversations:rate5m) > 0)
      - record: assay:score:median1h
        expr: histogram_quantile(0.5, sum by (namespace, model, le) (rate(assay_gateway_score_bucket[1h])))
      - record: assay:score:median1d
        expr: histogram_quantile(0.5, sum by (namespace, model, le) (rate(assay_gateway_score_bucket[1d])))
      # interquartile range
      - record: assay:score:spread1d
        expr: >-
          histogram_quantile(0.75, sum by (namespace, model, le) (rate(assay_gateway_score_bucket[1d])))
          - histogram_quantile(0.25, sum by (namespace, model, le) (rate(assay_gateway_score_bucket[1d])))

  - name: assay-alerts
    rules:
      - alert: AssayIsAway
        expr: absent(assay_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus finds no process of Assay
          runbook: docs/runbook.md#assayisaway
      - alert: AssayHasNoReplica
        # calls that wait for a model which sleeps raise AssayTenantWaits
        expr: >-
          max by (namespace, model) (assay_gateway_replicas{state="ready"}) == 0
          unless on (namespace, model) assay_gateway_wait_reason{reason="asleep"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No replica of {{ $labels.model }} takes work
          runbook: docs/runbook.md#assayhasnoreplica
      - alert: AssayGatewayIsCutOff
        expr: >-
          max by (namespace, model, instance) (assay_gateway_replicas{state="ready"}) == 0
          and on (namespace, model) assay_gateway_replicas{state="ready"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Gateway {{ $labels.instance }} reaches no replica of {{ $labels.model }} while others do
          runbook: docs/runbook.md#assaygatewayiscutoff
      - alert: AssayReplicaIsLost
        expr: max by (namespace, model) (assay_gateway_replicas{state="lost"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica of {{ $labels.model }} is lost
          runbook: docs/runbook.md#assayreplicaislost
      - alert: AssayReplicaIsSlow
        expr: max by (namespace, model) (avg_over_time(assay_gateway_slow_replicas[5m])) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica of {{ $labels.model }} is much slower than the others
          runbook: docs/runbook.md#assayreplicaisslow
      - alert: AssayReplicaNameIsTaken
        expr: max by (namespace) (assay_gateway_duplicate_workers) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Workers are idle because others have their replica name
          runbook: docs/runbook.md#assayreplicanameistaken
      - alert: AssayConversationsFail
        expr: assay:failed:ratio5m > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | humanizePercentage }} of the conversations for {{ $labels.model }} have no score'
          runbook: docs/runbook.md#assayconversationsfail
      - alert: AssayRewardsAreSubstitutes
        expr: >-
          sum by (namespace, model, tenant) (rate(assay_gateway_substituted_total[15m]))
          / sum by (namespace, model, tenant) (rate(assay_gateway_conversations_total[15m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanizePercentage }} of the rewards of {{ $labels.tenant }} from {{ $labels.model }} are substitutes'
          runbook: docs/runbook.md#assayrewardsaresubstitutes
      - alert: AssayRanksDisagree
        # increase() does not count the first value of a new series
        expr: >-
          sum by (namespace, model) (increase(assay_gateway_conversations_total{status="internal"}[15m])) > 0
          or sum by (namespace, model) (
          assay_gateway_conversations_total{status="internal"}
          unless assay_gateway_conversations_total{status="internal"} offset 15m)
        labels: {severity: warning}
        annotations:
          summary: Conversations for {{ $labels.model }} have no score on which all ranks agree
          runbook: docs/runbook.md#assayranksdisagree
      - alert: AssayReplicaIsFaulty
        expr: max by (namespace, replica) (assay_shard_faulty) == 1
        labels: {severity: critical}
        annotations:
          summary: Replica {{ $labels.replica }} has failed a check of its numbers and is out of service
          runbook: docs/runbook.md#assayreplicaisfaulty
      - alert: AssayModelMissesItsCard
        expr: max by (namespace, subject) (assay_gateway_warning{kind="missed_answers"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Replicas of {{ $labels.subject }} miss the scores of its model card
          runbook: docs/runbook.md#assaymodelmissesitscard
      - alert: AssayKnownAnswersAreDoubtful
        expr: max by (namespace, subject) (assay_gateway_warning{kind="doubtful_answers"}) == 1
        for: 1m
        labels: {severity: info}
        annotations:
          summary: Replicas of {{ $labels.subject }} differ from the known answers by more than the usual rounding
          runbook: docs/runbook.md#assayknownanswersaredoubtful
      - alert: AssayTenantWaits
        expr: max by (namespace, model, tenant) (assay_gateway_waiting_oldest_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Work of {{ $labels.tenant }} for {{ $labels.model }} has waited for {{ $value | humanizeDuration }}
          runbook: docs/runbook.md#assaytenantwaits
      - alert: AssayRefusesCalls
        expr: >-
          sum by (namespace) (rate(assay_gateway_requests_total{code="resource_exhausted"}[5m]))
          / (sum by (namespace) (rate(assay_gateway_requests_total[5m])) > 0) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanizePercentage }} of the calls are refused because queues are full'
          runbook: docs/runbook.md#assayrefusescalls
      - alert: AssayBudgetRunsOut
        expr: max by (namespace, subject) (assay_gateway_warning{kind="low_budget"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: At most a tenth is left of the budget of the {{ $labels.subject }}
          runbook: docs/runbook.md#assaybudgetrunsout
      - alert: AssayPinnedKeyIsStopped
        expr: max by (namespace, subject) (assay_gateway_warning{kind="stopped_key"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.subject }} is pinned to weights or a reward that is not served
          runbook: docs/runbook.md#assaypinnedkeyisstopped
      - alert: AssayKeysAreInvalid
        expr: max by (namespace, subject) (assay_gateway_warning{kind="invalid_keys"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A gateway cannot read its API keys and keeps the last valid ones
          runbook: docs/runbook.md#assaykeysareinvalid
      - alert: AssayClocksDiffer
        expr: max by (namespace, subject) (assay_gateway_warning{kind="different_clocks"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.subject }} is ahead of another gateway's
          runbook: docs/runbook.md#assayclocksdiffer
      - alert: AssayLimitsEntryIsFull
        expr: max by (namespace, subject) (assay_gateway_warning{kind="full_entry"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Too many gateways share the limits of the {{ $labels.subject }}
          runbook: docs/runbook.md#assaylimitsentryisfull
      - alert: AssayRefusesRollouts
        expr: max by (namespace, subject) (assay_gateway_warning{kind="refused_rollouts"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The reward {{ $labels.subject }} cannot read a trainer's rollouts
          runbook: docs/runbook.md#assayrefusesrollouts
      - alert: AssayEpochsEnd
        expr: sum by (namespace, replica) (increase(assay_shard_epochs_ended_total[30m])) > 2
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.replica }} breaks and forms again and again
          runbook: docs/runbook.md#assayepochsend
      - alert: AssayWorkerWaits
        expr: max by (namespace, replica) (assay_shard_state{state="waiting"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A worker of {{ $labels.replica }} has its weights and waits for the others
          runbook: docs/runbook.md#assayworkerwaits
      - alert: AssayReplicasStandBy
        # versions that were loaded on purpose stand by until they are promoted
        expr: >-
          max by (namespace, model) (assay_gateway_replicas{state="standby"}) > 0
          unless on (namespace, model) assay_gateway_promoted_generation > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: '{{ $value }} replicas of {{ $labels.model }} have another version than the one that is served'
          runbook: docs/runbook.md#assayreplicasstandby
      - alert: AssayReplicaGetsNoWork
        expr: max by (namespace, model, replica, reason) (assay_gateway_replica_idle) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Replica {{ $labels.replica }} of {{ $labels.model }} is ready, but gets no work: {{ $labels.reason }}'
          runbook: docs/runbook.md#assayreplicagetsnowork
      - alert: AssayRewardsDiffer
        # fires for each gateway, and outlasts a rolling change
        expr: >-
          assay_gateway_reward_digest == 1 and on (namespace, model)
          count by (namespace, model) (count by (namespace, model, digest) (assay_gateway_reward_digest == 1)) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Gateways disagree on the reward {{ $labels.model }}: {{ $labels.instance }} has the digest {{ $labels.digest }}'
          runbook: docs/runbook.md#assayrewardsdiffer
      - alert: AssayRewardMayBeHacked
        expr: max by (namespace, model, tenant, run, check) (assay_gateway_diverging_runs) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The reward {{ $labels.model }} of {{ $labels.tenant }}{{ with $labels.run }}, run {{ . }},{{ end }} pays less for the falling check {{ $labels.check }}'
          runbook: docs/runbook.md#assayrewardmaybehacked
      - alert: AssayCheckFalls
        expr: max by (namespace, model, tenant, run, check) (assay_gateway_falling_runs) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: 'The check {{ $labels.check }} of {{ $labels.model }} falls for {{ $labels.tenant }}{{ with $labels.run }}, run {{ . }}{{ end }}, perhaps on harder data'
          runbook: docs/runbook.md#assaycheckfalls
      - alert: AssayWeightsFail
        expr: max by (namespace, model) (assay_gateway_replicas{state="failed"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} replicas of {{ $labels.model }} cannot load or serve their weights'
          runbook: docs/runbook.md#assayweightsfail
      - alert: AssayWeightsAreIgnored
        expr: max by (namespace, subject) (assay_gateway_warning{kind="ignored_weights"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The settings of {{ $labels.subject }} name new weights that are not served
          runbook: docs/runbook.md#assayweightsareignored
      - alert: AssayWeightsAreStuck
        expr: min by (namespace, model) (assay_gateway_replicas{state="loading"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Replicas of {{ $labels.model }} have been loading weights for half an hour
          runbook: docs/runbook.md#assayweightsarestuck
      - alert: AssayScoresDrift
        expr: abs(assay:score:median1h - assay:score:median1d) > assay:score:spread1d
        for: 1h
        labels: {severity: info}
        annotations:
          summary: Scores of {{ $labels.model }} are others than they were
          runbook: docs/runbook.md#assayscoresdrift
      - alert: AssayHasFewDescriptors
        expr: process_open_fds / process_max_fds > 0.8 and on (instance) assay_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} will soon accept no connections'
          runbook: docs/runbook.md#assayhasfewdescriptors
      - alert: AssayCertificateExpires
        expr: min by (namespace, setting) (assay_tls_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.setting }} expires in {{ $value | humanizeDuration }}
          runbook: docs/runbook.md#assaycertificateexpires
      - alert: AssayEtcdHasNoLeader
        expr: min by (namespace) (etcd_server_has_leader) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A node of etcd has no leader
          runbook: docs/runbook.md#assayetcdhasnoleader
      - alert: AssayEtcdHasAFault
        expr: max by (namespace, fault) (assay_gateway_registry_fault) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'A gateway reports a fault of etcd: {{ $labels.fault }}'
          runbook: docs/runbook.md#assayetcdhasafault
