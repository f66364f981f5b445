# Tests of the alerts with made-up series: `promtool test rules`.
rule_files: [../../helm/assay/files/rules.yaml]
evaluation_interval: 1m
tests:
  - name: all is well
    interval: 1m
    input_series:
      - {series: 'assay_build_info{namespace="lab",instance="a",version="0.3.0"}', values: "1x60"}
      - {series: 'assay_gateway_replicas{namespace="lab",model="m",state="ready"}', values: "2x60"}
      - {series: 'assay_gateway_conversations_total{namespace="lab",model="m",tenant="a",status="ok"}', values: "0+600x60"}
      - {series: 'assay_gateway_conversations_total{namespace="lab",model="m",tenant="a",status="invalid"}', values: "0+600x60"}
      - {series: 'assay_gateway_requests_total{namespace="lab",rpc="Score",code="ok"}', values: "0+60x60"}
      - {series: 'assay_gateway_waiting_oldest_seconds{namespace="lab",model="m",tenant="a"}', values: "3x60"}
      - {series: 'assay_shard_epochs_ended_total{namespace="lab",replica="r"}', values: "1x60"}
      - {series: 'assay_shard_faulty{namespace="lab",replica="r"}', values: "0x60"}
      - {series: 'assay_shard_state{namespace="lab",replica="r",state="serving"}', values: "1x60"}
      # a worker that starts waits for the others, but not for long
      - {series: 'assay_shard_state{namespace="lab",replica="r",state="waiting"}', values: "0x50 1x8 0"}
      - {series: 'assay_gateway_replicas{namespace="lab",model="m",state="standby"}', values: "0x30 1x20 0x10"}
      - {series: 'process_open_fds{namespace="lab",instance="a"}', values: "100x60"}
      - {series: 'process_max_fds{namespace="lab",instance="a"}', values: "1024x60"}
      # not a metric of Assay
      - {series: 'process_open_fds{namespace="lab",instance="b"}', values: "1000x60"}
      - {series: 'process_max_fds{namespace="lab",instance="b"}', values: "1024x60"}
      - {series: 'etcd_server_has_leader{namespace="lab",instance="e"}', values: "1x60"}
    alert_rule_test:
      - {eval_time: 1h, alertname: AssayIsAway}
      - {eval_time: 1h, alertname: AssayHasNoReplica}
      - {eval_time: 1h, alertname: AssayConversationsFail}
      - {eval_time: 1h, alertname: AssayRewardsAreSubstitutes}
      - {eval_time: 1h, alertname: AssayRanksDisagree}
      - {eval_time: 1h, alertname: AssayReplicaIsFaulty}
      - {eval_time: 1h, alertname: AssayTenantWaits}
      - {eval_time: 1h, alertname: AssayRefusesCalls}
      - {eval_time: 1h, alertname: AssayEpochsEnd}
      - {eval_time: 1h, alertname: AssayWorkerWaits}
      - {eval_time: 1h, alertname: AssayReplicasStandBy}
      - {eval_time: 1h, alertname: AssayWeightsFail}
      - {eval_time: 1h, alertname: AssayWeightsAreStuck}
      - {eval_time: 1h, alertname: AssayScoresDrift}
      - {eval_time: 1h, alertname: AssayHasFewDescriptors}
      - {eval_time: 1h, alertname: AssayEtcdHasNoLeader}
      - {eval_time: 1h, alertname: AssayEtcdHasAFault}
  - name: faults that a redundant cluster hides from its clients, and then the loss of all replicas
    interval: 1m
    input_series:
      - {series: 'assay_gateway_replicas{namespace="lab",instance="a",model="m",state="ready"}', values: "2x30 0x10"}
      - {series: 'assay_gateway_replicas{namespace="lab",instance="b",model="m",state="ready"}', values: "2x10 0x30"}
      - {series: 'assay_gateway_replicas{namespace="lab",instance="a",model="m",state="lost"}', values: "0x10 1x30"}
      - {series: 'assay_gateway_slow_replicas{namespace="lab",instance="a",model="m"}', values: "0x3 1 0x5 1x30"}
      - {series: 'assay_gateway_duplicate_workers{namespace="lab",instance="a"}', values: "0x10 2x30"}
    alert_rule_test:
      - {eval_time: 10m, alertname: AssayGatewayIsCutOff}
      - eval_time: 25m
        alertname: AssayGatewayIsCutOff
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m, instance: b}
            exp_annotations: {summary: Gateway b reaches no replica of m while others do, runbook: docs/runbook.md#assaygatewayiscutoff}
      - {eval_time: 10m, alertname: AssayReplicaIsLost}
      - eval_time: 25m
        alertname: AssayReplicaIsLost
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m}
            exp_annotations: {summary: A replica of m is lost, runbook: docs/runbook.md#assayreplicaislost}
      - {eval_time: 10m, alertname: AssayReplicaIsSlow}
      - eval_time: 25m
        alertname: AssayReplicaIsSlow
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m}
            exp_annotations: {summary: A replica of m is much slower than the others, runbook: docs/runbook.md#assayreplicaisslow}
      - {eval_time: 10m, alertname: AssayReplicaNameIsTaken}
      - eval_time: 25m
        alertname: AssayReplicaNameIsTaken
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab}
            exp_annotations: {summary: Workers are idle because others have their replica name, runbook: docs/runbook.md#assayreplicanameistaken}
      - {eval_time: 40m, alertname: AssayGatewayIsCutOff}
  - name: two gateways report one hack, which is repaired
    interval: 1m
    input_series:
      - {series: 'assay_gateway_diverging_runs{namespace="lab",instance="a",model="m",tenant="t",check="right"}', values: "0x10 1x10 0x10"}
      - {series: 'assay_gateway_diverging_runs{namespace="lab",instance="b",model="m",tenant="t",check="right"}', values: "0x11 1x9 0x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: AssayRewardMayBeHacked}
      - eval_time: 15m
        alertname: AssayRewardMayBeHacked
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m, tenant: t, check: right}
            exp_annotations: {summary: The reward m of t pays less for the falling check right, runbook: docs/runbook.md#assayrewardmaybehacked}
      - {eval_time: 25m, alertname: AssayRewardMayBeHacked}
  - name: a check falls without a sign of a hack
    interval: 1m
    input_series:
      - {series: 'assay_gateway_falling_runs{namespace="lab",instance="a",model="m",tenant="t",check="right"}', values: "0x10 1x30"}
    alert_rule_test:
      - {eval_time: 20m, alertname: AssayCheckFalls}
      - {eval_time: 30m, alertname: AssayRewardMayBeHacked}
      - eval_time: 30m
        alertname: AssayCheckFalls
        exp_alerts:
          - exp_labels: {severity: info, namespace: lab, model: m, tenant: t, check: right}
            exp_annotations: {summary: "The check right of m falls for t, perhaps on harder data", runbook: docs/runbook.md#assaycheckfalls}
  - name: one gateway follows a change of the reward only after half an hour
    interval: 1m
    input_series:
      - {series: 'assay_gateway_reward_digest{namespace="lab",instance="a",model="m",digest="new"}', values: "1x60"}
      - {series: 'assay_gateway_reward_digest{namespace="lab",instance="b",model="m",digest="old"}', values: "1x30 0x30"}
      - {series: 'assay_gateway_reward_digest{namespace="lab",instance="b",model="m",digest="new"}', values: "_x31 1x30"}
    alert_rule_test:
      - {eval_time: 10m, alertname: AssayRewardsDiffer}
      - eval_time: 20m
        alertname: AssayRewardsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m, instance: a, digest: new}
            exp_annotations: {summary: "Gateways disagree on the reward m: a has the digest new", runbook: docs/runbook.md#assayrewardsdiffer}
          - exp_labels: {severity: warning, namespace: lab, model: m, instance: b, digest: old}
            exp_annotations: {summary: "Gateways disagree on the reward m: b has the digest old", runbook: docs/runbook.md#assayrewardsdiffer}
      - {eval_time: 40m, alertname: AssayRewardsDiffer}
  - name: a replica on another kind of GPU, after a promotion
    interval: 1m
    input_series:
      - {series: 'assay_gateway_promoted_generation{namespace="lab",model="m",instance="a"}', values: "1x60"}
      - {series: 'assay_gateway_replica_idle{namespace="lab",model="m",replica="r",reason="why",instance="a"}', values: "1x40 0x20"}
    alert_rule_test:
      - eval_time: 35m
        alertname: AssayReplicaGetsNoWork
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m, replica: r, reason: why}
            exp_annotations: {summary: "Replica r of m is ready, but gets no work: why", runbook: docs/runbook.md#assayreplicagetsnowork}
      - {eval_time: 45m, alertname: AssayReplicaGetsNoWork}
  - name: a version is loaded on purpose, and one replica cannot load it
    interval: 1m
    input_series:
      - {series: 'assay_build_info{namespace="lab",instance="a",version="0.3.0"}', values: "1x60"}
      - {series: 'assay_gateway_promoted_generation{namespace="lab",model="m",instance="a"}', values: "1x60"}
      - {series: 'assay_gateway_replicas{namespace="lab",model="m",state="standby",instance="a"}', values: "1x60"}
      - {series: 'assay_gateway_replicas{namespace="lab",model="m",state="failed",instance="a"}', values: "0 0 1x58"}
      - {series: 'assay_gateway_replicas{namespace="lab",model="m",state="loading",instance="a"}', values: "0 0 1x58"}
    alert_rule_test:
      - {eval_time: 50m, alertname: AssayReplicasStandBy}
      - {eval_time: 3m, alertname: AssayWeightsFail}
      - eval_time: 5m
        alertname: AssayWeightsFail
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m}
            exp_annotations: {summary: 1 replicas of m cannot load or serve their weights, runbook: docs/runbook.md#assayweightsfail}
      - {eval_time: 20m, alertname: AssayWeightsAreStuck}
      - eval_time: 35m
        alertname: AssayWeightsAreStuck
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m}
            exp_annotations: {summary: Replicas of m have been loading weights for half an hour, runbook: docs/runbook.md#assayweightsarestuck}
  - name: nothing runs
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 6m
        alertname: AssayIsAway
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {summary: Prometheus finds no process of Assay, runbook: docs/runbook.md#assayisaway}}]
  - name: a replica that goes away while work waits
    interval: 1m
    input_series:
      - {series: 'assay_gateway_replicas{namespace="lab",model="m",state="ready",instance="a"}', values: "1 1 0x20"}
      - {series: 'assay_gateway_replicas{namespace="lab",model="m",state="ready",instance="b"}', values: "1 1 0x20"}
      - {series: 'assay_gateway_waiting_oldest_seconds{namespace="lab",model="m",tenant="ppo"}', values: "0 0 0+60x20"}
      - {series: 'assay_gateway_conversations_total{namespace="lab",model="m",tenant="ppo",status="ok"}', values: "0 600 600x20"}
      - {series: 'assay_gateway_conversations_total{namespace="lab",model="m",tenant="ppo",status="unavailable"}', values: "0 0 0+60x20"}
    alert_rule_test:
      - {eval_time: 3m, alertname: AssayHasNoReplica}
      - eval_time: 5m
        alertname: AssayHasNoReplica
        exp_alerts:
          - exp_labels: {severity: critical, namespace: lab, model: m}
            exp_annotations: {summary: No replica of m takes work, runbook: docs/runbook.md#assayhasnoreplica}
      - eval_time: 12m
        alertname: AssayTenantWaits
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m, tenant: ppo}
            exp_annotations: {summary: Work of ppo for m has waited for 10m 0s, runbook: docs/runbook.md#assaytenantwaits}
      - eval_time: 15m
        alertname: AssayConversationsFail
        exp_alerts:
          - exp_labels: {severity: critical, namespace: lab, model: m}
            exp_annotations: {summary: 100% of the conversations for m have no score, runbook: docs/runbook.md#assayconversationsfail}
  - name: a quarter of the responses get a substitute
    interval: 1m
    input_series:
      - {series: 'assay_gateway_conversations_total{namespace="lab",model="m",tenant="ppo",status="ok"}', values: "0+30x20"}
      - {series: 'assay_gateway_conversations_total{namespace="lab",model="m",tenant="ppo",status="too_long"}', values: "0+10x20"}
      - {series: 'assay_gateway_substituted_total{namespace="lab",model="m",tenant="ppo"}', values: "0+10x20"}
    alert_rule_test:
      - eval_time: 20m
        alertname: AssayRewardsAreSubstitutes
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m, tenant: ppo}
            exp_annotations: {summary: 25% of the rewards of ppo from m are substitutes, runbook: docs/runbook.md#assayrewardsaresubstitutes}
  - name: a canary has other bits
    interval: 1m
    input_series:
      - {series: 'assay_shard_faulty{namespace="lab",replica="r"}', values: "0x5 1x5"}
    alert_rule_test:
      - eval_time: 6m
        alertname: AssayReplicaIsFaulty
        exp_alerts:
          - exp_labels: {severity: critical, namespace: lab, replica: r}
            exp_annotations: {summary: Replica r has failed a check of its numbers and is out of service, runbook: docs/runbook.md#assayreplicaisfaulty}
  - name: ranks that disagree, calls that are refused, epochs that end
    interval: 1m
    input_series:
      - {series: 'assay_gateway_conversations_total{namespace="lab",model="m",tenant="a",status="internal"}', values: "_ _ _ 1x20"}
      - {series: 'assay_gateway_requests_total{namespace="lab",rpc="Score",code="ok"}', values: "0+60x20"}
      - {series: 'assay_gateway_requests_total{namespace="lab",rpc="Score",code="resource_exhausted"}', values: "0+20x20"}
      - {series: 'assay_shard_epochs_ended_total{namespace="lab",replica="r"}', values: "0+1x20"}
    alert_rule_test:
      - eval_time: 5m
        alertname: AssayRanksDisagree
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m}
            exp_annotations: {summary: Conversations for m have no score on which all ranks agree, runbook: docs/runbook.md#assayranksdisagree}
      - eval_time: 15m
        alertname: AssayRefusesCalls
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab}
            exp_annotations: {summary: 25% of the calls are refused because queues are full, runbook: docs/runbook.md#assayrefusescalls}
      - eval_time: 15m
        alertname: AssayEpochsEnd
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, replica: r}
            exp_annotations: {summary: Replica r breaks and forms again and again, runbook: docs/runbook.md#assayepochsend}
  - name: ranks that disagree once more, and then no longer
    interval: 1m
    input_series:
      - {series: 'assay_gateway_conversations_total{namespace="lab",model="m",tenant="a",status="internal"}', values: "7x30 8x40"}
    alert_rule_test:
      - {eval_time: 30m, alertname: AssayRanksDisagree}
      - eval_time: 35m
        alertname: AssayRanksDisagree
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, model: m}
            exp_annotations: {summary: Conversations for m have no score on which all ranks agree, runbook: docs/runbook.md#assayranksdisagree}
      - {eval_time: 50m, alertname: AssayRanksDisagree}
  - name: an upgrade that rests halfway, a worker that is alone, descriptors that run out, an etcd without its quorum
    interval: 1m
    input_series:
      - {series: 'assay_build_info{namespace="lab",instance="a",version="0.3.0"}', values: "1x60"}
      - {series: 'assay_gateway_replicas{namespace="lab",model="m",state="standby",instance="a"}', values: "2x60"}
      - {series: 'assay_shard_state{namespace="lab",replica="r",state="waiting",instance="r-0"}', values: "1x60"}
      - {series: 'assay_shard_state{namespace="lab",replica="r",state="waiting",instance="r-1"}', values: "0x60"}
      - {series: 'process_open_fds{namespace="lab",instance="a"}', values: "0+20x60"}
      - {series: 'process_max_fds{namespace="lab",instance="a"}', values: "1024x60"}
      - {series: 'etcd_server_has_leader{namespace="lab",instance="e-0"}', values: "1x60"}
      - {series: 'etcd_server_has_leader{namespace="lab",instance="e-1"}', values: "1 1 0x58"}
      - {series: 'assay_gateway_registry_fault{namespace="lab",fault="full",instance="a"}', values: "0 0 1x58"}
      - {series: 'assay_gateway_registry_fault{namespace="lab",fault="unreachable",instance="a"}', values: "0x60"}
    alert_rule_test:
      - eval_time: 4m
        alertname: AssayEtcdHasAFault
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, fault: full}
            exp_annotations: {summary: "A gateway reports a fault of etcd: full", runbook: docs/runbook.md#assayetcdhasafault}
      - eval_time: 4m
        alertname: AssayEtcdHasNoLeader
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab}
            exp_annotations: {summary: A node of etcd has no leader, runbook: docs/runbook.md#assayetcdhasnoleader}
      - eval_time: 12m
        alertname: AssayWorkerWaits
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, replica: r}
            exp_annotations: {summary: A worker of r has its weights and waits for the others, runbook: docs/runbook.md#assayworkerwaits}
      - {eval_time: 20m, alertname: AssayReplicasStandBy}
      - eval_time: 35m
        alertname: AssayReplicasStandBy
        exp_alerts:
          - exp_labels: {severity: info, namespace: lab, model: m}
            exp_annotations: {summary: 2 replicas of m have another version than the one that is served, runbook: docs/runbook.md#assayreplicasstandby}
      - {eval_time: 40m, alertname: AssayHasFewDescriptors}
      - eval_time: 50m
        alertname: AssayHasFewDescriptors
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, instance: a}
            exp_annotations: {summary: a will soon accept no connections, runbook: docs/runbook.md#assayhasfewdescriptors}
  - name: the scores of a model that become others
    interval: 10m
    input_series:
      # around 0 for a day, then around 8
      - {series: 'assay_gateway_score_bucket{namespace="lab",model="m",le="-1"}', values: "0+10x144 1440x24"}
      - {series: 'assay_gateway_score_bucket{namespace="lab",model="m",le="1"}', values: "0+90x144 12960x24"}
      - {series: 'assay_gateway_score_bucket{namespace="lab",model="m",le="5"}', values: "0+100x144 14400x24"}
      - {series: 'assay_gateway_score_bucket{namespace="lab",model="m",le="10"}', values: "0+100x168"}
      - {series: 'assay_gateway_score_bucket{namespace="lab",model="m",le="+Inf"}', values: "0+100x168"}
    alert_rule_test:
      - {eval_time: 24h, alertname: AssayScoresDrift}
      - eval_time: 27h
        alertname: AssayScoresDrift
        exp_alerts:
          - exp_labels: {severity: info, namespace: lab, model: m}
            exp_annotations: {summary: Scores of m are others than they were, runbook: docs/runbook.md#assayscoresdrift}
  - name: a certificate that one process renews too late
    interval: 1m
    input_series:
      # the test's clock starts at 0: a week and an hour, and from the third hour on 90 days
      - {series: 'assay_tls_certificate_expiry_timestamp_seconds{namespace="lab",instance="a",setting="tls.certificate"}', values: "608400x179 7776000x60"}
      - {series: 'assay_tls_certificate_expiry_timestamp_seconds{namespace="lab",instance="b",setting="tls.certificate"}', values: "7776000x240"}
    alert_rule_test:
      - {eval_time: 1h, alertname: AssayCertificateExpires}
      - eval_time: 2h
        alertname: AssayCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, setting: tls.certificate}
            exp_annotations: {summary: The certificate of tls.certificate expires in 6d 23h 0m 0s, runbook: docs/runbook.md#assaycertificateexpires}
      - {eval_time: 4h, alertname: AssayCertificateExpires}
  - name: warnings about keys, which two gateways report
    interval: 1m
    input_series:
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="low_budget",subject="key ppo"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="b",kind="low_budget",subject="key ppo"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="stopped_key",subject="key ppo"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="b",kind="stopped_key",subject="key ppo"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="invalid_keys",subject="keys"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="b",kind="invalid_keys",subject="keys"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="different_clocks",subject="gateway c"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="b",kind="different_clocks",subject="gateway c"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="full_entry",subject="key ppo"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="b",kind="full_entry",subject="key ppo"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="refused_rollouts",subject="quality for the tenant ppo"}', values: "_x10 1x10 stale"}
    alert_rule_test:
      - eval_time: 19m
        alertname: AssayRefusesRollouts
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, subject: quality for the tenant ppo}
            exp_annotations: {summary: The reward quality for the tenant ppo cannot read a trainer's rollouts, runbook: docs/runbook.md#assayrefusesrollouts}
      - {eval_time: 23m, alertname: AssayRefusesRollouts}
      - eval_time: 19m
        alertname: AssayLimitsEntryIsFull
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, subject: key ppo}
            exp_annotations: {summary: Too many gateways share the limits of the key ppo, runbook: docs/runbook.md#assaylimitsentryisfull}
      - {eval_time: 23m, alertname: AssayLimitsEntryIsFull}
      - eval_time: 19m
        alertname: AssayBudgetRunsOut
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, subject: key ppo}
            exp_annotations: {summary: At most a tenth is left of the budget of the key ppo, runbook: docs/runbook.md#assaybudgetrunsout}
      - {eval_time: 23m, alertname: AssayBudgetRunsOut}
      - eval_time: 19m
        alertname: AssayPinnedKeyIsStopped
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, subject: key ppo}
            exp_annotations: {summary: The key ppo is pinned to weights or a reward that is not served, runbook: docs/runbook.md#assaypinnedkeyisstopped}
      - {eval_time: 23m, alertname: AssayPinnedKeyIsStopped}
      - eval_time: 19m
        alertname: AssayKeysAreInvalid
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, subject: keys}
            exp_annotations: {summary: A gateway cannot read its API keys and keeps the last valid ones, runbook: docs/runbook.md#assaykeysareinvalid}
      - {eval_time: 23m, alertname: AssayKeysAreInvalid}
      - eval_time: 19m
        alertname: AssayClocksDiffer
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, subject: gateway c}
            exp_annotations: {summary: The clock of gateway c is ahead of another gateway's, runbook: docs/runbook.md#assayclocksdiffer}
      - {eval_time: 23m, alertname: AssayClocksDiffer}
  - name: known answers
    interval: 1m
    input_series:
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="missed_answers",subject="m"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="b",kind="missed_answers",subject="m"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="doubtful_answers",subject="m"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="b",kind="doubtful_answers",subject="m"}', values: "_x10 1x10 stale"}
    alert_rule_test:
      - eval_time: 19m
        alertname: AssayModelMissesItsCard
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, subject: m}
            exp_annotations: {summary: Replicas of m miss the scores of its model card, runbook: docs/runbook.md#assaymodelmissesitscard}
      - {eval_time: 23m, alertname: AssayModelMissesItsCard}
      - eval_time: 19m
        alertname: AssayKnownAnswersAreDoubtful
        exp_alerts:
          - exp_labels: {severity: info, namespace: lab, subject: m}
            exp_annotations: {summary: Replicas of m differ from the known answers by more than the usual rounding, runbook: docs/runbook.md#assayknownanswersaredoubtful}
      - {eval_time: 23m, alertname: AssayKnownAnswersAreDoubtful}
  - name: an edited reward file
    interval: 1m
    input_series:
      - {series: 'assay_gateway_warning{namespace="lab",instance="a",kind="ignored_weights",subject="m"}', values: "_x10 1x10 stale"}
      - {series: 'assay_gateway_warning{namespace="lab",instance="b",kind="ignored_weights",subject="m"}', values: "_x10 1x10 stale"}
    alert_rule_test:
      - eval_time: 19m
        alertname: AssayWeightsAreIgnored
        exp_alerts:
          - exp_labels: {severity: warning, namespace: lab, subject: m}
            exp_annotations: {summary: The settings of m name new weights that are not served, runbook: docs/runbook.md#assayweightsareignored}
      - {eval_time: 23m, alertname: AssayWeightsAreIgnored}
