# Alert rules for Millrace. docs/troubleshooting.md has a section for each alert.
# After a change, run: promtool test rules alerts_test.yml
groups:
  - name: millrace-availability
    rules:
      - alert: MillraceBrokerDown
        expr: up{job="millrace-broker"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} does not respond to scrapes."
          runbook: docs/troubleshooting.md#millracebrokerdown
      - alert: MillraceControllerDown
        expr: up{job="millrace-controller"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Controller {{ $labels.instance }} does not respond to scrapes."
          runbook: docs/troubleshooting.md#millracecontrollerdown
      - alert: MillraceNoQuorumLeader
        expr: max by (cluster, group) (millrace_raft_leader_with_majority) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The Raft group {{ $labels.group }} has no leader with a majority."
          runbook: docs/troubleshooting.md#millracenoquorumleader
      - alert: MillraceControllersUnreachable
        expr: millrace_control_reachable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} cannot reach the controllers."
          runbook: docs/troubleshooting.md#millracecontrollersunreachable
      - alert: MillraceBrokerFenced
        expr: max by (cluster) (kafka_controller_kafkacontroller_fencedbrokercount) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} brokers are fenced."
          runbook: docs/troubleshooting.md#millracebrokerfenced
      - alert: MillraceBrokerAheadOfControllers
        expr: millrace_metadata_ahead_of_controllers > 0
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} has halted because the controllers have lost metadata."
          runbook: docs/troubleshooting.md#millracebrokeraheadofcontrollers
      - alert: MillraceShardStuck
        expr: millrace_shards_stuck > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} has {{ $value }} stuck shards."
          runbook: docs/troubleshooting.md#millraceshardstuck
      - alert: MillraceClockSkew
        expr: max by (cluster) (millrace_controller_clock_skew_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A server's clock is {{ $value | humanizeDuration }} from the cluster's."
          runbook: docs/troubleshooting.md#millraceclockskew
      - alert: MillraceOfflinePartitions
        expr: max by (cluster) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader."
          runbook: docs/troubleshooting.md#millraceofflinepartitions
  - name: millrace-replication
    rules:
      - alert: MillraceUnderMinIsr
        expr: sum by (cluster) (kafka_server_replicamanager_underminisrpartitioncount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions are below min.insync.replicas and reject acks=all."
          runbook: docs/troubleshooting.md#millraceunderminisr
      - alert: MillraceUnderReplicated
        expr: sum by (cluster) (kafka_server_replicamanager_underreplicatedpartitions) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions are under-replicated."
          runbook: docs/troubleshooting.md#millraceunderreplicated
      - alert: MillraceSlowReplica
        expr: max by (cluster, replica) (millrace_replica_slow) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.replica }} is much slower than its peers."
          runbook: docs/troubleshooting.md#millraceslowreplica
      - alert: MillraceReplicationFailing
        expr: sum by (cluster, instance, peer) (increase(millrace_replication_connection_failures_total{cause!="closed"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replication connections between {{ $labels.instance }} and broker {{ $labels.peer }} keep failing."
          runbook: docs/troubleshooting.md#millracereplicationfailing
      - alert: MillraceUncleanElection
        expr: sum by (cluster) (increase(kafka_controller_controllerstats_uncleanleaderelections_total[30m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "An unclean leader election may have lost acknowledged records."
          runbook: docs/troubleshooting.md#millraceuncleanelection
      - alert: MillraceReplicaDiverged
        expr: increase(millrace_replica_events_total{event="diverged"}[30m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "A replica on {{ $labels.instance }} has committed records that its leader lacks."
          runbook: docs/troubleshooting.md#millracereplicadiverged
  - name: millrace-storage
    rules:
      - alert: MillraceReplicaOffline
        expr: kafka_server_replicamanager_offlinereplicacount > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have failed."
          runbook: docs/troubleshooting.md#millracereplicaoffline
      - alert: MillraceWritesStalled
        expr: sum by (cluster, instance) (millrace_partitions_stalled) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} cannot write."
          runbook: docs/troubleshooting.md#millracewritesstalled
      - alert: MillraceDataLoss
        expr: max by (cluster) (millrace_controller_data_loss_partitions) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions may have lost acknowledged records."
          runbook: docs/troubleshooting.md#millracedataloss
      - alert: MillraceCorruptData
        expr: sum by (cluster, instance) (millrace_corrupt_ranges) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} has {{ $value }} corrupt offset ranges that are not repaired."
          runbook: docs/troubleshooting.md#millracecorruptdata
      - alert: MillraceSharedMemoryRemoved
        expr: millrace_tail_files_removed_total > 0
        labels: {severity: warning}
        annotations:
          summary: "The shared-memory files of broker {{ $labels.instance }} were removed."
          runbook: docs/troubleshooting.md#millracesharedmemoryremoved
      - alert: MillraceSnapshotsFailing
        expr: increase(millrace_raft_snapshot_failures_total[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Controller {{ $labels.instance }} cannot write or install Raft snapshots."
          runbook: docs/troubleshooting.md#millracesnapshotsfailing
  - name: millrace-compaction
    rules:
      - alert: MillraceUncleanablePartitions
        expr: sum by (cluster, instance) (kafka_log_logcleanermanager_uncleanable_partitions) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} cannot compact {{ $value }} partitions."
          runbook: docs/troubleshooting.md#millraceuncleanablepartitions
      - alert: MillraceCleanerNotRunning
        expr: max by (cluster, instance) (kafka_log_logcleanermanager_time_since_last_run_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A log cleaner of broker {{ $labels.instance }} has not finished a pass or looked for work for an hour."
          runbook: docs/troubleshooting.md#millracecleanernotrunning
      - alert: MillraceTombstoneFloorStuck
        expr: sum by (cluster, instance) (millrace_cleaner_waiting_partitions) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions led by broker {{ $labels.instance }} keep expired tombstones for a replica that has not cleaned."
          runbook: docs/troubleshooting.md#millracetombstonefloorstuck
  - name: millrace-capacity
    rules:
      - alert: MillraceShardSaturated
        expr: avg_over_time(millrace_shard_busy_ratio[5m]) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} is more than 90% busy."
          runbook: docs/troubleshooting.md#millraceshardsaturated
      - alert: MillraceProduceLatencyHigh
        expr: >-
          histogram_quantile(0.99, sum by (cluster, instance, le) (rate(millrace_request_seconds_bucket{api="Produce",stage="total"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of produce latency on {{ $labels.instance }} is above one second."
          runbook: docs/troubleshooting.md#millraceproducelatencyhigh
      - alert: MillraceDiskFillingUp
        expr: >-
          millrace_disk_available_bytes >= 0
          and (millrace_disk_available_bytes == 0 or predict_linear(millrace_disk_available_bytes[1h], 4 * 3600) < 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, or will be within four hours."
          runbook: docs/troubleshooting.md#millracediskfillingup
      - alert: MillraceMemoryPressure
        expr: avg_over_time(millrace_memory_pressure[10m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} is short of memory, and delays or refuses clients."
          runbook: docs/troubleshooting.md#millracememorypressure
      - alert: MillraceLogLinesDropped
        expr: increase(millrace_log_lines_dropped_total{kind!="info"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops {{ $labels.kind }} lines of its log."
          runbook: docs/troubleshooting.md#millraceloglinesdropped
      - alert: MillraceFileDescriptorsLow
        expr: process_open_fds{job=~"millrace-.*"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80% of its file descriptors."
          runbook: docs/troubleshooting.md#millracefiledescriptorslow
      - alert: MillraceConsumerLagGrowing
        expr: >-
          max by (cluster, consumergroup, topic) (kafka_consumergroup_lag_sum{job="millrace-controller"}) > 10000
          and max by (cluster, consumergroup, topic) (deriv(kafka_consumergroup_lag_sum[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.consumergroup }} is falling behind on topic {{ $labels.topic }}."
          runbook: docs/troubleshooting.md#millraceconsumerlaggrowing
      - alert: MillraceConsumerTotalLagGrowing
        expr: >-
          max by (cluster, consumergroup) (millrace_consumer_group_total_lag) > 10000
          and max by (cluster, consumergroup) (deriv(millrace_consumer_group_total_lag[10m])) > 0
          unless on (cluster, consumergroup) kafka_consumergroup_lag_sum{job="millrace-controller"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.consumergroup }} is falling behind."
          runbook: docs/troubleshooting.md#millraceconsumertotallaggrowing
      - alert: MillraceConsumerStuck
        expr: >-
          max by (cluster, consumergroup, topic) (millrace_group_oldest_unread_offset)
          == max by (cluster, consumergroup, topic) (millrace_group_oldest_unread_offset offset 10m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A partition of topic {{ $labels.topic }} has made no progress in group {{ $labels.consumergroup }}."
          runbook: docs/troubleshooting.md#millraceconsumerstuck
      # A replay from the start also reads such records, but their number falls. For a stuck group it falls when retention deletes them.
      - alert: MillraceUnreadRecordsExpiring
        expr: >-
          max by (cluster, consumergroup, topic) (millrace_group_expiring_records) > 0
          and (max by (cluster, consumergroup, topic) (millrace_group_expiring_records)
          >= max by (cluster, consumergroup, topic) (millrace_group_expiring_records offset 5m)
          or max by (cluster, consumergroup, topic) (millrace_group_oldest_unread_offset)
          == max by (cluster, consumergroup, topic) (millrace_group_oldest_unread_offset offset 5m))
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Retention will soon delete records of topic {{ $labels.topic }} that group {{ $labels.consumergroup }} has not read."
          runbook: docs/troubleshooting.md#millraceunreadrecordsexpiring
      - alert: MillraceGroupMetricsOmitted
        expr: max by (cluster) (millrace_controller_omitted_series{detail=~"group|group_topic"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The lag of some groups is missing from the metrics, by topic or altogether."
          runbook: docs/troubleshooting.md#millracegroupmetricsomitted
      - alert: MillraceOffsetStoreNearlyFull
        expr: >-
          max by (cluster) (millrace_controller_committed_offsets / millrace_controller_committed_offsets_max) > 0.8
          or max by (cluster) (millrace_controller_offset_groups / millrace_controller_offset_groups_max) > 0.8
          or max by (cluster) (millrace_controller_state_used / millrace_controller_state_max) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 80% of a limit on groups, offsets or transactions is used."
          runbook: docs/troubleshooting.md#millraceoffsetstorenearlyfull
      - alert: MillraceControllerDiskFull
        expr: max by (cluster, instance) (millrace_controller_disk_full) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of controller {{ $labels.instance }} is full."
          runbook: docs/troubleshooting.md#millracecontrollerdiskfull
      - alert: MillraceStateOwnerAtLimit
        expr: max by (cluster, kind, owner) (millrace_controller_state_owner_at_limit) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The controllers have little or no room for more state of {{ $labels.kind }} {{ $labels.owner }}. See `millrace clients --owners`."
          runbook: docs/troubleshooting.md#millracestateowneratlimit
  - name: millrace-security
    rules:
      - alert: MillraceCertificateExpiring
        expr: min by (cluster, instance, store) (millrace_tls_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate in a {{ $labels.store }} of {{ $labels.instance }} expires within 14 days."
          runbook: docs/troubleshooting.md#millracecertificateexpiring
      - alert: MillraceLoginsFailing
        expr: sum by (cluster, instance, listener) (rate(millrace_sasl_authentications_total{result!="success"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "SASL logins keep failing on listener {{ $labels.listener }} of {{ $labels.instance }}."
          runbook: docs/troubleshooting.md#millraceloginsfailing
  - name: millrace-transactions
    rules:
      - alert: MillraceTransactionOpenTooLong
        # Five minutes beyond transaction.max.timeout.ms, and beyond its default.
        expr: >-
          max by (cluster, instance) (millrace_partition_transaction_age_seconds_max) > 1200
          unless max by (cluster, instance) (millrace_partition_transaction_age_seconds_max)
          <= on (cluster) group_left max by (cluster) (millrace_transaction_timeout_seconds_max) + 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A transaction on {{ $labels.instance }} is open beyond any timeout and blocks read_committed consumers."
          runbook: docs/troubleshooting.md#millracetransactionopentoolong
  - name: millrace-balancer
    rules:
      - alert: MillraceBalancerBlocked
        expr: max by (cluster) (millrace_balancer_blocked_replicas) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas cannot leave a dead or decommissioned broker."
          runbook: docs/troubleshooting.md#millracebalancerblocked
      - alert: MillraceBackupOld
        expr: max by (cluster) (millrace_backup_age_seconds > clamp_min(3 * millrace_backup_interval_seconds, 60))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Records of the last {{ $value | humanizeDuration }} cannot be restored from the backup."
          runbook: docs/troubleshooting.md#millracebackupold
      - alert: MillraceTieredSnapshotOld
        expr: time() - (max by (cluster) (millrace_tiered_snapshot_timestamp_seconds) > 0) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The newest metadata snapshot in the object store is {{ $value | humanizeDuration }} old."
          runbook: docs/troubleshooting.md#millracetieredsnapshotold
      - alert: MillraceTieredStoreFailing
        expr: sum by (cluster, instance, cause) (increase(millrace_tiered_errors_total[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Requests of {{ $labels.instance }} to the object store keep failing: {{ $labels.cause }}."
          runbook: docs/troubleshooting.md#millracetieredstorefailing
      - alert: MillraceDeadLettersWaiting
        expr: sum by (cluster, instance) (millrace_share_dead_letter_waits) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A share group waits, because {{ $labels.instance }} cannot write its dead letters."
          runbook: docs/troubleshooting.md#millracedeadletterswaiting
      - alert: MillraceDeadLettersDropped
        expr: sum by (cluster, instance) (increase(millrace_share_dropped_dead_letters_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped dead letters of a share group."
          runbook: docs/troubleshooting.md#millracedeadlettersdropped
      - alert: MillraceMirrorPartitionStopped
        expr: sum by (cluster, reason) (millrace_mirror_stopped_partitions) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} mirrored partitions have stopped: {{ $labels.reason }}."
          runbook: docs/troubleshooting.md#millracemirrorpartitionstopped
      - alert: MillraceMirrorFailing
        expr: sum by (cluster) (millrace_mirror_problems) > 0 or sum by (cluster) (increase(millrace_mirror_fetch_failures_total[2m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A mirror has had problems for ten minutes."
          runbook: docs/troubleshooting.md#millracemirrorfailing
      - alert: MillraceMirrorBehind
        expr: max by (cluster) (millrace_mirror_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A mirror is {{ $value | humanizeDuration }} behind its source; millrace mirror status names it."
          runbook: docs/troubleshooting.md#millracemirrorbehind
      - alert: MillraceMirrorLateWrites
        expr: sum by (cluster) (millrace_mirror_late_offsets) > 0
        labels: {severity: warning}
        annotations:
          summary: "A mirror's source got records after its topic was promoted."
          runbook: docs/troubleshooting.md#millracemirrorlatewrites
  - name: millrace-registry
    rules:
      # An instance that has not run for a week is not expected to.
      - alert: MillraceRegistryDown
        expr: up{job="millrace-registry"} == 0 and max_over_time(up{job="millrace-registry"}[7d]) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The schema registry {{ $labels.instance }} does not respond to scrapes."
          runbook: docs/troubleshooting.md#millraceregistrydown
      - alert: MillraceRegistryCannotRead
        expr: millrace_registry_topic_readable == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The schema registry {{ $labels.instance }} cannot read the topic _schemas."
          runbook: docs/troubleshooting.md#millraceregistrycannotread
