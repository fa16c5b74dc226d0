# Tests of the alert rules: `promtool test rules packaging/monitoring/alerts-test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: each finding raises its own alert after 30 s, and the alert ends with it
    interval: 15s
    input_series:
      - {series: 'tidelog_health_findings{instance="a", kind="node_down", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="node_silent", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="node_cut_off", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="broken_link", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="bad_link", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="disk_failing", level="healthy"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="no_majority", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="partitions_offline", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="partitions_lost", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="under_replicated", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="replica_halted", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="damaged_range", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="records_lost", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="removal_stuck", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="disk_filling", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="certificate_expiring", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="archive_lagging", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="drill_failed", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="backup_missed", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="clock_skew", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="time_in_doubt", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="limit_near", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="zone_majority", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="transaction_open", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="queue_stuck", level="healthy"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="jobs_removed", level="healthy"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="mirror_source_written", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="mirror_halted", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="mirror_unproven", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="mirror_behind", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="master_key_missing", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="records_undecryptable", level="unavailable"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="key_change_stuck", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="unclaimed_records", level="healthy"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="task_stalled", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="oidc_keys_stale", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="settings_differ", level="degraded"}', values: 0x3 1x3 0x3}
      - {series: 'tidelog_health_findings{instance="a", kind="setting_unusable", level="degraded"}', values: 0x3 1x3 0x3}
    promql_expr_test:
      - expr: count by (alertstate) (ALERTS{kind!=""})
        eval_time: 75s
        exp_samples: [{labels: '{alertstate="pending"}', value: 38}]
      - expr: ALERTS{kind!=""}
        eval_time: 90s
        exp_samples:
          - {labels: 'ALERTS{alertname="TidelogNodeDown", alertstate="firing", kind="node_down", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogNodeSilent", alertstate="firing", kind="node_silent", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogNodeCutOff", alertstate="firing", kind="node_cut_off", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogBrokenLink", alertstate="firing", kind="broken_link", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogBadLink", alertstate="firing", kind="bad_link", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogDiskFailing", alertstate="firing", kind="disk_failing", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogNoMajority", alertstate="firing", kind="no_majority", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogPartitionsOffline", alertstate="firing", kind="partitions_offline", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogPartitionsLost", alertstate="firing", kind="partitions_lost", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogUnderReplicated", alertstate="firing", kind="under_replicated", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogReplicaHalted", alertstate="firing", kind="replica_halted", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogDamagedRange", alertstate="firing", kind="damaged_range", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogRecordsLost", alertstate="firing", kind="records_lost", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogRemovalStuck", alertstate="firing", kind="removal_stuck", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogDiskFilling", alertstate="firing", kind="disk_filling", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogCertificateExpiring", alertstate="firing", kind="certificate_expiring", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogArchiveLagging", alertstate="firing", kind="archive_lagging", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogDrillFailed", alertstate="firing", kind="drill_failed", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogBackupMissed", alertstate="firing", kind="backup_missed", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogClockSkew", alertstate="firing", kind="clock_skew", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogTimeInDoubt", alertstate="firing", kind="time_in_doubt", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogLimitNear", alertstate="firing", kind="limit_near", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogZoneMajority", alertstate="firing", kind="zone_majority", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogTransactionOpen", alertstate="firing", kind="transaction_open", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogQueueStuck", alertstate="firing", kind="queue_stuck", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogJobsRemoved", alertstate="firing", kind="jobs_removed", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogMirrorSourceWritten", alertstate="firing", kind="mirror_source_written", level="degraded", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogMirrorHalted", alertstate="firing", kind="mirror_halted", level="degraded", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogMirrorUnproven", alertstate="firing", kind="mirror_unproven", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogMirrorBehind", alertstate="firing", kind="mirror_behind", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogMasterKeyMissing", alertstate="firing", kind="master_key_missing", level="degraded", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogRecordsUndecryptable", alertstate="firing", kind="records_undecryptable", level="unavailable", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogKeyChangeStuck", alertstate="firing", kind="key_change_stuck", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogUnclaimedRecords", alertstate="firing", kind="unclaimed_records", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogTaskStalled", alertstate="firing", kind="task_stalled", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogOidcKeysStale", alertstate="firing", kind="oidc_keys_stale", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogSettingsDiffer", alertstate="firing", kind="settings_differ", level="degraded", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogSettingUnusable", alertstate="firing", kind="setting_unusable", level="degraded", severity="warning"}', value: 1}
      - {expr: 'ALERTS{kind!=""}', eval_time: 45s, exp_samples: []}
      - {expr: 'ALERTS{kind!=""}', eval_time: 2m, exp_samples: []}

  - name: a hot partition and a drained node fire only if they last
    interval: 1m
    input_series:
      - {series: 'tidelog_health_findings{instance="a", kind="move_stuck", level="healthy"}', values: 1x370}
      - {series: 'tidelog_health_findings{instance="a", kind="unbalanced", level="healthy"}', values: 1x370}
      - {series: 'tidelog_health_findings{instance="a", kind="hot_partition", level="healthy"}', values: 1x370}
      - {series: 'tidelog_health_findings{instance="a", kind="node_drained", level="healthy"}', values: 1x370}
    promql_expr_test:
      - expr: ALERTS{kind!="", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - {labels: 'ALERTS{alertname="TidelogMoveStuck", alertstate="firing", kind="move_stuck", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogUnbalanced", alertstate="firing", kind="unbalanced", level="healthy", severity="warning"}', value: 1}
      - expr: ALERTS{kind!="", alertstate="firing"}
        eval_time: 5h
        exp_samples:
          - {labels: 'ALERTS{alertname="TidelogMoveStuck", alertstate="firing", kind="move_stuck", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogUnbalanced", alertstate="firing", kind="unbalanced", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogHotPartition", alertstate="firing", kind="hot_partition", level="healthy", severity="warning"}', value: 1}
      - expr: ALERTS{kind!="", alertstate="firing"}
        eval_time: 365m
        exp_samples:
          - {labels: 'ALERTS{alertname="TidelogMoveStuck", alertstate="firing", kind="move_stuck", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogUnbalanced", alertstate="firing", kind="unbalanced", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogHotPartition", alertstate="firing", kind="hot_partition", level="healthy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogNodeDrained", alertstate="firing", kind="node_drained", level="healthy", severity="warning"}', value: 1}

  - name: a finding that several nodes report is one alert, which is critical above the level degraded
    interval: 15s
    input_series:
      - {series: 'tidelog_health_findings{cluster="eu", instance="a", kind="records_lost", level="data_lost"}', values: 1x4}
      - {series: 'tidelog_health_findings{cluster="eu", instance="b", kind="records_lost", level="data_lost"}', values: 1x4}
      - {series: 'tidelog_health_findings{cluster="us", instance="c", kind="records_lost", level="data_lost"}', values: 0x4}
    alert_rule_test:
      - alertname: TidelogRecordsLost
        eval_time: 1m
        exp_alerts:
          - exp_labels: {cluster: eu, kind: records_lost, level: data_lost, severity: critical}
            exp_annotations:
              summary: Acknowledged records are lost, or may be
              description: Run `tidelog doctor` for the evidence and the next command.
              runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#records_lost

  - name: a node that cannot be scraped
    interval: 1m
    input_series:
      - {series: 'up{job="tidelog", instance="a"}', values: 1 0x5}
      - {series: 'up{job="tidelog", instance="b"}', values: 1x6}
      - {series: 'up{job="other", instance="c"}', values: 0x6}
    alert_rule_test:
      - {alertname: TidelogNodeNotScraped, eval_time: 90s, exp_alerts: []}
      - alertname: TidelogNodeNotScraped
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: tidelog, instance: a, severity: warning}
            exp_annotations:
              summary: Prometheus cannot scrape a
              description: The node is down, or Prometheus cannot reach its listener.
              runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#alerts

  - name: the verdict is unknown only if no node has one
    interval: 1m
    input_series:
      - {series: 'up{job="tidelog", instance="a"}', values: 1x6}
      - {series: 'up{job="tidelog", instance="b"}', values: 1x6}
      - {series: 'tidelog_health_level{instance="b"}', values: 0x2 stale}
    alert_rule_test:
      - {alertname: TidelogVerdictUnknown, eval_time: 2m, exp_alerts: []}
      - alertname: TidelogVerdictUnknown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No node reports a health verdict
              description: No alert for a finding can fire. Check that the nodes run, then run `tidelog doctor`.
              runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#alerts

  - name: a job that loses its targets
    interval: 1m
    input_series:
      - {series: 'up{job="tidelog", instance="a"}', values: 1x6 stale}
    alert_rule_test:
      - {alertname: TidelogNoTargets, eval_time: 6m, exp_alerts: []}
      - alertname: TidelogNoTargets
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: tidelog, severity: critical}
            exp_annotations:
              summary: Prometheus knows no node
              description: The job `tidelog` has no targets, so no other alert can fire.
              runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#alerts

  - name: a consumer that hangs
    interval: 1m
    input_series:
      - {series: 'tidelog_consumer_group_lag_seconds{instance="a", consumer_group="billing"}', values: 0+60x10}
      - {series: 'tidelog_consumer_group_lag_seconds{instance="a", consumer_group="audit"}', values: 3x10}
    alert_rule_test:
      - {alertname: TidelogConsumerLag, eval_time: 7m, exp_alerts: []}
      - alertname: TidelogConsumerLag
        eval_time: 8m
        exp_alerts:
          - exp_labels: {consumer_group: billing, severity: warning}
            exp_annotations:
              summary: Consumer group billing is 8m 0s behind
              description: Run `tidelog group describe` to see its members and partitions.
              runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#lag-of-consumer-groups

  # Regression: a healthy Karapace 6.2.0 never commits, so the alert for lag fired for ever.
  - name: a group that never commits
    interval: 1m
    input_series:
      - {series: 'tidelog_consumer_group_lag_seconds{instance="a", consumer_group="schemas"}', values: 0+60x90}
      - {series: 'tidelog_consumer_group_has_commits{instance="a", consumer_group="schemas"}', values: 0x90}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{consumer_group="schemas", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TidelogNewGroupWithoutCommits", severity="info"}', value: 1}
      - {expr: 'ALERTS{consumer_group="schemas"}', eval_time: 80m, exp_samples: []}

  - name: a lag that stays unknown
    interval: 1m
    input_series:
      - {series: 'tidelog_consumer_groups_lag_unknown{instance="a"}', values: 0 2x7}
    alert_rule_test:
      - {alertname: TidelogConsumerLagUnknown, eval_time: 5m, exp_alerts: []}
      - alertname: TidelogConsumerLagUnknown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The lag of 2 consumer groups is unknown
              description: No alert for their lag can fire. Run `tidelog health`.
              runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#lag-of-consumer-groups

  - name: a queue without workers or with all locks held is stalled, but not one with delays or with busy workers on another node
    interval: 1m
    input_series:
      - {series: 'tidelog_queue_stalled_seconds{instance="a", share_group="abandoned", channel="jobs"}', values: 0+60x10}
      - {series: 'tidelog_queue_idle_seconds{instance="a", share_group="abandoned", channel="jobs"}', values: 0+60x10}
      - {series: 'tidelog_queue_records{instance="a", share_group="abandoned", channel="jobs", state="locked"}', values: 0x10}
      - {series: 'tidelog_queue_stalled_seconds{instance="a", share_group="long-job", channel="jobs"}', values: 0+60x10}
      - {series: 'tidelog_queue_idle_seconds{instance="a", share_group="long-job", channel="jobs"}', values: 0+60x10}
      - {series: 'tidelog_queue_records{instance="a", share_group="long-job", channel="jobs", state="locked"}', values: 0x10}
      - {series: 'tidelog_queue_stalled_seconds{instance="a", share_group="busy", channel="jobs"}', values: 0+60x10}
      - {series: 'tidelog_queue_idle_seconds{instance="a", share_group="busy", channel="jobs"}', values: 0+60x10}
      - {series: 'tidelog_queue_records{instance="a", share_group="busy", channel="jobs", state="locked"}', values: 0x10}
      - {series: 'tidelog_queue_records{instance="b", share_group="long-job", channel="jobs", state="locked"}', values: 1x10}
      - {series: 'tidelog_queue_idle_seconds{instance="b", share_group="busy", channel="jobs"}', values: 5x10}
      - {series: 'tidelog_queue_stalled_seconds{instance="a", share_group="delayed", channel="jobs"}', values: 0x10}
      - {series: 'tidelog_queue_idle_seconds{instance="a", share_group="delayed", channel="jobs"}', values: 0+60x10}
      - {series: 'tidelog_queue_records{instance="a", share_group="delayed", channel="jobs", state="locked"}', values: 0x10}
      - {series: 'tidelog_queue_all_locked_partitions{instance="a", share_group="hung", channel="jobs"}', values: 0x4 1x5}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="TidelogQueueStalled", alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertname="TidelogQueueStalled"}
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="TidelogQueueStalled", alertstate="firing", share_group="abandoned", channel="jobs", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="TidelogQueueStalled", alertstate="firing", share_group="hung", channel="jobs", severity="warning"}', value: 1}

  - name: removed records of a queue raise an alert for 15 minutes, and an unknown age does so after 10
    interval: 1m
    input_series:
      - {series: 'tidelog_queue_removed_records_total{instance="a"}', values: 0x2 7x30}
      - {series: 'tidelog_queue_subscriptions_unknown{instance="a"}', values: 1x30}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertname=~"TidelogQueue.*", alertstate="firing"})', eval_time: 2m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertname=~"TidelogQueue.*", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="TidelogQueueRecordsRemoved"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertname=~"TidelogQueue.*", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="TidelogQueueAgeUnknown"}', value: 1}]

  - name: dead letters raise one alert for each subscription, until they are retried or discarded
    interval: 1m
    input_series:
      - {series: 'tidelog_queue_dead_letters{instance="a", share_group="mailer", channel="jobs"}', values: 0 2x3 0x2}
      - {series: 'tidelog_queue_dead_letters{instance="b", share_group="mailer", channel="jobs"}', values: 0 3x3 0x2}
      - {series: 'tidelog_queue_dead_letters{instance="a", share_group="flawless", channel="jobs"}', values: 0x7}
    alert_rule_test:
      - {alertname: TidelogDeadLetters, eval_time: 1m, exp_alerts: []}
      - alertname: TidelogDeadLetters
        eval_time: 2m
        exp_alerts:
          - exp_labels: {share_group: mailer, channel: jobs, kind: dead_letters, severity: warning}
            exp_annotations:
              summary: Share group mailer has 5 dead letters of jobs
              description: Run `tidelog group dead-letters` for their reasons. Then retry or discard them.
              runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#dead_letters
      - {alertname: TidelogDeadLetters, eval_time: 6m, exp_alerts: []}

  - name: one slow disk
    interval: 1m
    input_series:
      - {series: 'tidelog_fsync_seconds_bucket{instance="a", le="0.25"}', values: 0+90x10}
      - {series: 'tidelog_fsync_seconds_bucket{instance="a", le="0.5"}', values: 0+100x10}
      - {series: 'tidelog_fsync_seconds_bucket{instance="a", le="+Inf"}', values: 0+100x10}
      - {series: 'tidelog_fsync_seconds_bucket{instance="b", le="0.25"}', values: 0+100x10}
      - {series: 'tidelog_fsync_seconds_bucket{instance="b", le="0.5"}', values: 0+100x10}
      - {series: 'tidelog_fsync_seconds_bucket{instance="b", le="+Inf"}', values: 0+100x10}
    alert_rule_test:
      - {alertname: TidelogSlowFsync, eval_time: 4m, exp_alerts: []}
      - alertname: TidelogSlowFsync
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: The disk of a is slow
              description: More than 1 % of its syncs take over 250 ms. Every acknowledgement waits for the syncs of a majority.
              runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#alerts
