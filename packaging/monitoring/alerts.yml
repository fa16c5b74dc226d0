# Alert rules for Prometheus. docs/operations/metrics.md says how to use them.
#
# Every node exports the verdict for the whole cluster. So the rules take the maximum over the nodes, and one
# problem is one alert. They expect the job name `tidelog`. With several clusters, give each a label `cluster`.
groups:
  # One rule for each kind of finding. A finding that is worse than "degraded" is critical.
  - name: tidelog-findings
    rules:
      - alert: TidelogNodeDown
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="node_down"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A node is down
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#node_down
      - alert: TidelogNodeSilent
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="node_silent"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A node runs, but gives no report
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#node_silent
      - alert: TidelogNodeCutOff
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="node_cut_off"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A node is cut off and refuses clients
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#node_cut_off
      - alert: TidelogBrokenLink
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="broken_link"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: Two nodes cannot reach each other
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#broken_link
      - alert: TidelogBadLink
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="bad_link", level="degraded"}) > 0
        for: 30s
        labels:
          severity: warning
          kind: bad_link
        annotations:
          summary: A link between nodes loses packets
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#bad_link
      - alert: TidelogDiskFailing
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="disk_failing"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: The disk of a node keeps refusing reads
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#disk_failing
      - alert: TidelogSmallSocketBuffers
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="small_socket_buffers"}) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The socket buffers of a node are small, and packets to it are lost
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#small_socket_buffers
      - alert: TidelogNoMajority
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="no_majority"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: The meta group has no leader
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#no_majority
      - alert: TidelogPartitionsOffline
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="partitions_offline"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: Partitions have no leader
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#partitions_offline
      - alert: TidelogPartitionsLost
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="partitions_lost"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: Partitions have no replica left
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#partitions_lost
      - alert: TidelogUnderReplicated
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="under_replicated"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: Partitions have too few replicas
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#under_replicated
      - alert: TidelogReplicaHalted
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="replica_halted"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A replica has halted
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#replica_halted
      - alert: TidelogDamagedRange
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="damaged_range"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A node cannot read a range of records
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#damaged_range
      - alert: TidelogRecordsLost
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="records_lost"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: Acknowledged records are lost, or may be
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#records_lost
      - alert: TidelogRemovalStuck
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="removal_stuck"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: The removal of a node is stuck
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#removal_stuck
      - alert: TidelogDiskFilling
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="disk_filling"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A disk is full, or will be soon
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#disk_filling
      - alert: TidelogCertificateExpiring
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="certificate_expiring"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A certificate expires soon, or has expired
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#certificate_expiring
      - alert: TidelogArchiveLagging
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="archive_lagging"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: The archive is behind
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#archive_lagging
      - alert: TidelogDrillFailed
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="drill_failed"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: The last restore drill has failed
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#drill_failed
      - alert: TidelogBackupMissed
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="backup_missed"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A scheduled backup is missing
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#backup_missed
      - alert: TidelogClockSkew
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="clock_skew"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: The clocks of the nodes differ
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#clock_skew
      - alert: TidelogTimeInDoubt
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="time_in_doubt"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: Removal by age pauses, because the time is in doubt
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#time_in_doubt
      - alert: TidelogLimitNear
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="limit_near"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "healthy" "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A limit is reached, or nearly
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#limit_near
      - alert: TidelogZoneMajority
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="zone_majority"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "healthy" "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: Some partitions may not survive the loss of a zone
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#zone_majority
      - alert: TidelogTransactionOpen
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="transaction_open"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "healthy" "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: An open transaction holds readers of committed records back
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#transaction_open
      - alert: TidelogQueueStuck
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="queue_stuck"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "healthy" "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A work queue cannot write its dead letters, cannot read its log, or is at its limit
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#queue_stuck
      - alert: TidelogJobsRemoved
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="jobs_removed"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "healthy" "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A work queue has lost unfinished jobs within the last 24 hours
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#jobs_removed
      - alert: TidelogUnclaimedRecords
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="unclaimed_records"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "healthy" "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: Every share group has skipped a record, and retention keeps it
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#unclaimed_records
      - alert: TidelogMirrorSourceWritten
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="mirror_source_written"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: The source of a promoted mirror has records that this cluster lacks
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#mirror_source_written
      - alert: TidelogMirrorHalted
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="mirror_halted"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: A mirror has halted partitions
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#mirror_halted
      - alert: TidelogMirrorUnproven
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="mirror_unproven"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: A mirror cannot prove its copy of a compacted topic
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#mirror_unproven
      - alert: TidelogMirrorBehind
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="mirror_behind"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: A mirror has not been complete for 5 minutes
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#mirror_behind
      - alert: TidelogMasterKeyMissing
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="master_key_missing"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: A node lacks a master key, or would lack one after a restart
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#master_key_missing
      - alert: TidelogRecordsUndecryptable
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="records_undecryptable"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: A node cannot decrypt some records
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#records_undecryptable
      - alert: TidelogKeyChangeStuck
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="key_change_stuck"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: The start of encryption, or the rotation of a master key, makes no progress
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#key_change_stuck
      - alert: TidelogMoveStuck
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="move_stuck"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: The split of a raft group, or the move of a replica, makes no progress
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#move_stuck
      - alert: TidelogUnbalanced
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="unbalanced"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: The load stays uneven, because balancing is paused or blocked
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#unbalanced
      - alert: TidelogHotPartition
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="hot_partition"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: One partition has more load than a node should have
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#hot_partition
      - alert: TidelogNodeDrained
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="node_drained"}) > 0
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: A node is still drained of its leaders
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#node_drained
      # One alert for each subscription, so that the old dead letters of one group hide no new ones of another.
      - alert: TidelogDeadLetters
        expr: sum by (cluster, share_group, channel) (tidelog_queue_dead_letters) > 0
        for: 30s
        labels:
          severity: warning
          kind: dead_letters
        annotations:
          summary: Share group {{ $labels.share_group }} has {{ $value }} dead letters of {{ $labels.channel }}
          description: Run `tidelog group dead-letters` for their reasons. Then retry or discard them.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#dead_letters
      - alert: TidelogOidcKeysStale
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="oidc_keys_stale"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: A node cannot refresh the keys of the OIDC provider
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#oidc_keys_stale
      - alert: TidelogSettingsDiffer
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="settings_differ"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: Nodes disagree about a setting or about the administrators
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#settings_differ
      - alert: TidelogSettingUnusable
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="setting_unusable"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: A node cannot use the cluster settings
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#setting_unusable
      - alert: TidelogTaskStalled
        expr: max by (cluster, kind, level) (tidelog_health_findings{kind="task_stalled"}) > 0
        for: 30s
        labels:
          severity: '{{ if eq $labels.level "degraded" }}warning{{ else }}critical{{ end }}'
        annotations:
          summary: A thread or background task of a node makes no progress
          description: Run `tidelog doctor` for the evidence and the next command.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/health.md#task_stalled

  - name: tidelog-service
    rules:
      - alert: TidelogNodeNotScraped
        expr: up{job="tidelog"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          description: The node is down, or Prometheus cannot reach its listener.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#alerts
      - alert: TidelogVerdictUnknown
        expr: count by (cluster) (up{job="tidelog"}) unless count by (cluster) (tidelog_health_level)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No node reports a health verdict
          description: No alert for a finding can fire. Check that the nodes run, then run `tidelog doctor`.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#alerts
      - alert: TidelogNoTargets
        expr: absent(up{job="tidelog"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus knows no node
          description: The job `tidelog` has no targets, so no other alert can fire.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#alerts
      - alert: TidelogConsumerLag
        expr: >-
          max by (cluster, consumer_group) (tidelog_consumer_group_lag_seconds) > 300
          unless max by (cluster, consumer_group) (tidelog_consumer_group_has_commits) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Consumer group {{ $labels.consumer_group }} is {{ $value | humanizeDuration }} behind
          description: Run `tidelog group describe` to see its members and partitions.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#lag-of-consumer-groups
      - alert: TidelogNewGroupWithoutCommits
        expr: >-
          max by (cluster, consumer_group) (tidelog_consumer_group_lag_seconds) > 300
          and max by (cluster, consumer_group) (tidelog_consumer_group_has_commits) == 0
          unless max by (cluster, consumer_group) (max_over_time(tidelog_consumer_group_lag_seconds[1d] offset 1h)) > 300
        for: 5m
        labels:
          severity: info
        annotations:
          summary: Consumer group {{ $labels.consumer_group }} has never committed, so no alert watches its lag
          description: That is normal if it keeps its positions itself. Otherwise its members hang.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#lag-of-consumer-groups
      - alert: TidelogConsumerLagUnknown
        expr: sum by (cluster) (tidelog_consumer_groups_lag_unknown) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The lag of {{ $value }} consumer groups is unknown
          description: No alert for their lag can fire. Run `tidelog health`.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#lag-of-consumer-groups
      - alert: TidelogQueueStalled
        expr: >-
          (max by (cluster, share_group, channel) (tidelog_queue_stalled_seconds) >= 300
          and min by (cluster, share_group, channel) (tidelog_queue_idle_seconds) >= 300
          and sum by (cluster, share_group, channel) (tidelog_queue_records{state="locked"}) == 0)
          or sum by (cluster, share_group, channel) (tidelog_queue_all_locked_partitions) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Share group {{ $labels.share_group }} gets no record of {{ $labels.channel }}
          description: Its workers are missing or hang. Run `tidelog doctor`.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#work-queues
      - alert: TidelogQueueRecordsRemoved
        expr: sum by (cluster) (increase(tidelog_queue_removed_records_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: Records were removed before a work queue had finished them
          description: Run `tidelog doctor` to see their share groups.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#work-queues
      - alert: TidelogQueueAgeUnknown
        expr: sum by (cluster) (tidelog_queue_subscriptions_unknown) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The age of some work queues is unknown
          description: No alert for their stall can fire. Run `tidelog health`.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#work-queues
      - alert: TidelogSlowFsync
        expr: histogram_quantile(0.99, rate(tidelog_fsync_seconds_bucket[5m])) > 0.25
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} is slow
          description: More than 1 % of its syncs take over 250 ms. Every acknowledgement waits for the syncs of a majority.
          runbook_url: https://github.com/tidelog/tidelog/blob/main/docs/operations/metrics.md#alerts
