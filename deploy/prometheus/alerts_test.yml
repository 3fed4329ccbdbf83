# Each test has a bad and a good cluster. The alert must fire for the bad one only, and not before its delay.
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - name: MillraceBrokerDown
    interval: 1m
    input_series:
      - {series: 'up{job="millrace-broker",cluster="bad",instance="1"}', values: 0x30}
      - {series: 'up{job="millrace-broker",cluster="good",instance="2"}', values: 1x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceBrokerDown, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceBrokerDown",cluster="bad"}', value: 1}]
  - name: MillraceControllerDown
    interval: 1m
    input_series:
      - {series: 'up{job="millrace-controller",cluster="bad",instance="1"}', values: 0x30}
      - {series: 'up{job="millrace-controller",cluster="good",instance="2"}', values: 1x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceControllerDown, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceControllerDown",cluster="bad"}', value: 1}]
  - name: MillraceNoQuorumLeader
    interval: 1m
    input_series:
      - {series: 'millrace_raft_leader_with_majority{group="meta",cluster="bad",instance="1"}', values: 0x30}
      - {series: 'millrace_raft_leader_with_majority{group="meta",cluster="good",instance="2"}', values: 1x30}
      - {series: 'millrace_raft_leader_with_majority{group="meta",cluster="good",instance="3"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceNoQuorumLeader, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceNoQuorumLeader",cluster="bad"}', value: 1}]
  - name: MillraceControllersUnreachable
    interval: 1m
    input_series:
      - {series: 'millrace_control_reachable{cluster="bad",instance="1"}', values: 0x30}
      - {series: 'millrace_control_reachable{cluster="good",instance="2"}', values: 1x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceControllersUnreachable, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceControllersUnreachable",cluster="bad"}', value: 1}]
  - name: MillraceBrokerFenced
    interval: 1m
    input_series:
      - {series: 'kafka_controller_kafkacontroller_fencedbrokercount{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_fencedbrokercount{cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: MillraceBrokerFenced, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceBrokerFenced",cluster="bad"}', value: 1}]
  - name: MillraceBrokerAheadOfControllers
    interval: 1m
    input_series:
      - {series: 'millrace_metadata_ahead_of_controllers{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_metadata_ahead_of_controllers{cluster="good",instance="2"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceBrokerAheadOfControllers",cluster="bad"}', value: 1}]
  - name: MillraceShardStuck
    interval: 1m
    input_series:
      - {series: 'millrace_shards_stuck{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_shards_stuck{cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceShardStuck, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceShardStuck",cluster="bad"}', value: 1}]
  - name: MillraceClockSkew
    interval: 1m
    input_series:
      - {series: 'millrace_controller_clock_skew_seconds{cluster="bad",instance="1"}', values: 60x30}
      - {series: 'millrace_controller_clock_skew_seconds{cluster="good",instance="2"}', values: 1x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceClockSkew, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceClockSkew",cluster="bad"}', value: 1}]
  - name: MillraceOfflinePartitions
    interval: 1m
    input_series:
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceOfflinePartitions, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceOfflinePartitions",cluster="bad"}', value: 1}]
  - name: MillraceUnderMinIsr
    interval: 1m
    input_series:
      - {series: 'kafka_server_replicamanager_underminisrpartitioncount{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'kafka_server_replicamanager_underminisrpartitioncount{cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceUnderMinIsr, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceUnderMinIsr",cluster="bad"}', value: 1}]
  - name: MillraceUnderReplicated
    interval: 1m
    input_series:
      - {series: 'kafka_server_replicamanager_underreplicatedpartitions{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'kafka_server_replicamanager_underreplicatedpartitions{cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: MillraceUnderReplicated, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceUnderReplicated",cluster="bad"}', value: 1}]
  - name: MillraceSlowReplica
    interval: 1m
    input_series:
      - {series: 'millrace_replica_slow{replica="3",shard="0",cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_replica_slow{replica="3",shard="0",cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: MillraceSlowReplica, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceSlowReplica",cluster="bad"}', value: 1}]
  - name: MillraceReplicationFailing
    interval: 1m
    input_series:
      - {series: 'millrace_replication_connection_failures_total{peer="3",cause="connect",cluster="bad",instance="1"}', values: 0+1x30}
      - {series: 'millrace_replication_connection_failures_total{peer="3",cause="connect",cluster="good",instance="2"}', values: 5x30}
      - {series: 'millrace_replication_connection_failures_total{peer="3",cause="closed",cluster="good",instance="2"}', values: 0+1x30}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceReplicationFailing, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceReplicationFailing",cluster="bad"}', value: 1}]
  - name: MillraceUncleanElection
    interval: 1m
    input_series:
      - {series: 'kafka_controller_controllerstats_uncleanleaderelections_total{cluster="bad",instance="1"}', values: 0x3 1x26}
      - {series: 'kafka_controller_controllerstats_uncleanleaderelections_total{cluster="good",instance="2"}', values: 5x30}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceUncleanElection",cluster="bad"}', value: 1}]
  - name: MillraceReplicaDiverged
    interval: 1m
    input_series:
      - {series: 'millrace_replica_events_total{event="diverged",cluster="bad",instance="1"}', values: 0x3 1x26}
      - {series: 'millrace_replica_events_total{event="diverged",cluster="good",instance="2"}', values: 5x30}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceReplicaDiverged",cluster="bad"}', value: 1}]
  - name: MillraceReplicaOffline
    interval: 1m
    input_series:
      - {series: 'kafka_server_replicamanager_offlinereplicacount{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'kafka_server_replicamanager_offlinereplicacount{cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceReplicaOffline, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceReplicaOffline",cluster="bad"}', value: 1}]
  - name: MillraceWritesStalled
    interval: 1m
    input_series:
      - {series: 'millrace_partitions_stalled{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_partitions_stalled{cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceWritesStalled, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceWritesStalled",cluster="bad"}', value: 1}]
  - name: MillraceDataLoss
    interval: 1m
    input_series:
      - {series: 'millrace_controller_data_loss_partitions{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_controller_data_loss_partitions{cluster="good",instance="2"}', values: 1x2 0x27}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceDataLoss",cluster="bad"}', value: 1}]
  - name: MillraceCorruptData
    interval: 1m
    input_series:
      - {series: 'millrace_corrupt_ranges{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_corrupt_ranges{cluster="good",instance="2"}', values: 1x2 0x27}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceCorruptData, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceCorruptData",cluster="bad"}', value: 1}]
  - name: MillraceSharedMemoryRemoved
    interval: 1m
    input_series:
      - {series: 'millrace_tail_files_removed_total{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_tail_files_removed_total{cluster="good",instance="2"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceSharedMemoryRemoved",cluster="bad"}', value: 1}]
  - name: MillraceSnapshotsFailing
    interval: 1m
    input_series:
      - {series: 'millrace_raft_snapshot_failures_total{cluster="bad",instance="1"}', values: 0+1x30}
      - {series: 'millrace_raft_snapshot_failures_total{cluster="good",instance="2"}', values: 5x30}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceSnapshotsFailing, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceSnapshotsFailing",cluster="bad"}', value: 1}]
  - name: MillraceUncleanablePartitions
    interval: 1m
    input_series:
      - {series: 'kafka_log_logcleanermanager_uncleanable_partitions{cluster="bad",instance="1",shard="0"}', values: 1x30}
      - {series: 'kafka_log_logcleanermanager_uncleanable_partitions{cluster="good",instance="2",shard="0"}', values: 1x10 0x19}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceUncleanablePartitions, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceUncleanablePartitions",cluster="bad"}', value: 1}]
  - name: MillraceCleanerNotRunning
    interval: 1m
    input_series:
      - {series: 'kafka_log_logcleanermanager_time_since_last_run_seconds{cluster="bad",instance="1",shard="0"}', values: 0+60x80}
      - {series: 'kafka_log_logcleanermanager_time_since_last_run_seconds{cluster="good",instance="2",shard="0"}', values: 0+60x50 15x29}
    alert_rule_test:
      - {eval_time: 60m, alertname: MillraceCleanerNotRunning, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{alertname="MillraceCleanerNotRunning",cluster="bad"}', value: 1}]
  - name: MillraceTombstoneFloorStuck
    interval: 1m
    input_series:
      - {series: 'millrace_cleaner_waiting_partitions{cluster="bad",instance="1",shard="0"}', values: 1x80}
      - {series: 'millrace_cleaner_waiting_partitions{cluster="good",instance="2",shard="0"}', values: 1x50 0x29}
    alert_rule_test:
      - {eval_time: 59m, alertname: MillraceTombstoneFloorStuck, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{alertname="MillraceTombstoneFloorStuck",cluster="bad"}', value: 1}]
  - name: MillraceShardSaturated
    interval: 1m
    input_series:
      - {series: 'millrace_shard_busy_ratio{cluster="bad",instance="1"}', values: 0.95x30}
      - {series: 'millrace_shard_busy_ratio{cluster="good",instance="2"}', values: 0.8x30}
    alert_rule_test:
      - {eval_time: 9m, alertname: MillraceShardSaturated, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceShardSaturated",cluster="bad"}', value: 1}]
  - name: MillraceProduceLatencyHigh
    interval: 1m
    input_series:
      - {series: 'millrace_request_seconds_bucket{api="Produce",stage="total",le="1",cluster="bad",instance="1"}', values: 0+90x30}
      - {series: 'millrace_request_seconds_bucket{api="Produce",stage="total",le="1",cluster="good",instance="2"}', values: 0+100x30}
      - {series: 'millrace_request_seconds_bucket{api="Produce",stage="total",le="2.5",cluster="bad",instance="1"}', values: 0+100x30}
      - {series: 'millrace_request_seconds_bucket{api="Produce",stage="total",le="2.5",cluster="good",instance="2"}', values: 0+100x30}
      - {series: 'millrace_request_seconds_bucket{api="Produce",stage="total",le="+Inf",cluster="bad",instance="1"}', values: 0+100x30}
      - {series: 'millrace_request_seconds_bucket{api="Produce",stage="total",le="+Inf",cluster="good",instance="2"}', values: 0+100x30}
    alert_rule_test:
      - {eval_time: 9m, alertname: MillraceProduceLatencyHigh, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceProduceLatencyHigh",cluster="bad"}', value: 1}]
  - name: MillraceDiskFillingUp
    interval: 1m
    input_series:
      - {series: 'millrace_disk_available_bytes{cluster="bad",instance="1"}', values: 1000-10x30}
      - {series: 'millrace_disk_available_bytes{cluster="good",instance="2"}', values: 1000-1x30}
      - {series: 'millrace_disk_available_bytes{cluster="good",instance="3"}', values: -1x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceDiskFillingUp, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceDiskFillingUp",cluster="bad"}', value: 1}]
  - name: MillraceMemoryPressure
    interval: 1m
    input_series:
      - {series: 'millrace_memory_pressure{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_memory_pressure{cluster="good",instance="2"}', values: 0x15 1 1 0x15}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceMemoryPressure",cluster="bad"}', value: 1}]
  - name: MillraceLogLinesDropped
    interval: 1m
    input_series:
      - {series: 'millrace_log_lines_dropped_total{cluster="bad",instance="1",kind="audit"}', values: 0+1x30}
      - {series: 'millrace_log_lines_dropped_total{cluster="good",instance="2",kind="audit"}', values: 5x30}
      - {series: 'millrace_log_lines_dropped_total{cluster="good",instance="2",kind="info"}', values: 0+1x30}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceLogLinesDropped",cluster="bad"}', value: 1}]
  - name: MillraceFileDescriptorsLow
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="millrace-broker",cluster="bad",instance="1"}', values: 90x30}
      - {series: 'process_open_fds{job="millrace-broker",cluster="good",instance="2"}', values: 70x30}
      - {series: 'process_max_fds{job="millrace-broker",cluster="bad",instance="1"}', values: 100x30}
      - {series: 'process_max_fds{job="millrace-broker",cluster="good",instance="2"}', values: 100x30}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceFileDescriptorsLow, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceFileDescriptorsLow",cluster="bad"}', value: 1}]
  - name: MillraceConsumerLagGrowing
    interval: 1m
    input_series:
      - {series: 'kafka_consumergroup_lag_sum{job="millrace-controller",consumergroup="g",topic="t",cluster="bad",instance="1"}', values: 20000+100x30}
      - {series: 'kafka_consumergroup_lag_sum{job="millrace-controller",consumergroup="g",topic="t",cluster="good",instance="2"}', values: 90000-100x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceConsumerLagGrowing, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceConsumerLagGrowing",cluster="bad"}', value: 1}]
  - name: MillraceConsumerTotalLagGrowing
    interval: 1m
    input_series:
      - {series: 'millrace_consumer_group_total_lag{consumergroup="g",cluster="bad"}', values: 20000+100x30}
      - {series: 'millrace_consumer_group_total_lag{consumergroup="g",cluster="good"}', values: 90000-100x30}
      - {series: 'millrace_consumer_group_total_lag{consumergroup="detailed",cluster="good"}', values: 20000+100x30}
      - {series: 'kafka_consumergroup_lag_sum{job="millrace-controller",consumergroup="detailed",topic="t",cluster="good"}', values: 5x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceConsumerTotalLagGrowing, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceConsumerTotalLagGrowing",cluster="bad"}', value: 1}]
  - name: MillraceConsumerStuck
    interval: 1m
    input_series:
      # The controller that exports it changes.
      - {series: 'millrace_group_oldest_unread_offset{consumergroup="stuck",topic="t",cluster="bad",instance="1"}', values: 7x12 stale}
      - {series: 'millrace_group_oldest_unread_offset{consumergroup="stuck",topic="t",cluster="bad",instance="2"}', values: _x13 7x17}
      - {series: 'millrace_group_oldest_unread_offset{consumergroup="replay",topic="t",cluster="good",instance="1"}', values: 0+5x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceConsumerStuck, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, consumergroup) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceConsumerStuck",consumergroup="stuck"}', value: 1}]
  - name: MillraceUnreadRecordsExpiring
    interval: 1m
    input_series:
      - {series: 'millrace_group_expiring_records{consumergroup="slow",topic="t",cluster="bad",instance="1"}', values: 900x30}
      - {series: 'millrace_group_expiring_records{consumergroup="replay",topic="t",cluster="good",instance="1"}', values: 900-20x30}
      - {series: 'millrace_group_expiring_records{consumergroup="idle",topic="t",cluster="good",instance="1"}', values: 0x30}
      - {series: 'millrace_group_expiring_records{consumergroup="stuck",topic="t",cluster="deleting"}', values: 10+10x11 10+10x11 10+10x11}
      - {series: 'millrace_group_oldest_unread_offset{consumergroup="stuck",topic="t",cluster="deleting"}', values: 7x35}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceUnreadRecordsExpiring, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, consumergroup) (ALERTS{alertstate="firing",cluster!="deleting"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceUnreadRecordsExpiring",consumergroup="slow"}', value: 1}]
      - expr: count by (consumergroup) (ALERTS{alertname="MillraceUnreadRecordsExpiring",alertstate="firing",cluster="deleting"})
        eval_time: 35m
        exp_samples: [{labels: '{consumergroup="stuck"}', value: 1}]
  - name: MillraceGroupMetricsOmitted
    interval: 1m
    input_series:
      - {series: 'millrace_controller_omitted_series{detail="group_topic",cluster="bad"}', values: 2x30}
      - {series: 'millrace_controller_omitted_series{detail="group_topic",cluster="good"}', values: 0x30}
      - {series: 'millrace_controller_omitted_series{detail="group_partition",cluster="good"}', values: 9x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceGroupMetricsOmitted, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceGroupMetricsOmitted",cluster="bad"}', value: 1}]
  - name: MillraceOffsetStoreNearlyFull
    interval: 1m
    input_series:
      - {series: 'millrace_controller_committed_offsets{cluster="bad",instance="1"}', values: 90x30}
      - {series: 'millrace_controller_committed_offsets{cluster="good",instance="2"}', values: 70x30}
      - {series: 'millrace_controller_committed_offsets_max{cluster="bad",instance="1"}', values: 100x30}
      - {series: 'millrace_controller_committed_offsets_max{cluster="good",instance="2"}', values: 100x30}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceOffsetStoreNearlyFull, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceOffsetStoreNearlyFull",cluster="bad"}', value: 1}]
  - name: MillraceControllerDiskFull
    interval: 1m
    input_series:
      - {series: 'millrace_controller_disk_full{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_controller_disk_full{cluster="good",instance="2"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceControllerDiskFull, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceControllerDiskFull",cluster="bad"}', value: 1}]
  - name: MillraceStateOwnerAtLimit
    interval: 1m
    input_series:
      - {series: 'millrace_controller_state_owner_at_limit{kind="principal",owner="#1",cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_controller_state_owner_at_limit{kind="principal",owner="#2",cluster="bad",instance="1"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceStateOwnerAtLimit, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster, owner) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceStateOwnerAtLimit",cluster="bad",owner="#1"}', value: 1}]
  - name: MillraceCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'millrace_tls_certificate_expiry_timestamp_seconds{listener="A",store="keystore",cluster="bad",instance="1"}', values: 1200000x30}
      - {series: 'millrace_tls_certificate_expiry_timestamp_seconds{listener="A",store="keystore",cluster="good",instance="2"}', values: 1220000x30}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceCertificateExpiring, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceCertificateExpiring",cluster="bad"}', value: 1}]
  - name: MillraceLoginsFailing
    interval: 1m
    input_series:
      - {series: 'millrace_sasl_authentications_total{listener="A",result="failure",cluster="bad",instance="1"}', values: 0+10x30}
      - {series: 'millrace_sasl_authentications_total{listener="A",result="failure",cluster="good",instance="2"}', values: 0+2x30}
      - {series: 'millrace_sasl_authentications_total{listener="A",result="success",cluster="good",instance="2"}', values: 0+100x30}
    alert_rule_test:
      - {eval_time: 9m, alertname: MillraceLoginsFailing, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceLoginsFailing",cluster="bad"}', value: 1}]
  - name: MillraceTransactionOpenTooLong
    interval: 1m
    input_series:
      - {series: 'millrace_partition_transaction_age_seconds_max{shard="0",cluster="bad",instance="1"}', values: 1260+60x30}
      - {series: 'millrace_partition_transaction_age_seconds_max{shard="0",cluster="good",instance="2"}', values: 900x30}
      - {series: 'millrace_transaction_timeout_seconds_max{cluster="bad",instance="1"}', values: 900x30}
      - {series: 'millrace_partition_transaction_age_seconds_max{shard="0",cluster="flink",instance="3"}', values: 3600x30}
      - {series: 'millrace_transaction_timeout_seconds_max{cluster="flink",instance="3"}', values: 3600x30}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceTransactionOpenTooLong, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceTransactionOpenTooLong",cluster="bad"}', value: 1}]
  - name: MillraceBalancerBlocked
    interval: 1m
    input_series:
      - {series: 'millrace_balancer_blocked_replicas{cluster="bad",instance="1"}', values: 3x30}
      - {series: 'millrace_balancer_blocked_replicas{cluster="bad",instance="2"}', values: 0x30}
      - {series: 'millrace_balancer_blocked_replicas{cluster="good",instance="3"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 9m, alertname: MillraceBalancerBlocked, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceBalancerBlocked",cluster="bad"}', value: 1}]
  - name: MillraceBackupOld
    interval: 1m
    input_series:
      - {series: 'millrace_backup_age_seconds{cluster="bad",instance="1"}', values: 20x10 80+60x20}
      - {series: 'millrace_backup_interval_seconds{cluster="bad",instance="1"}', values: 20x30}
      - {series: 'millrace_backup_age_seconds{cluster="good",instance="2"}', values: 20x19 70 20x10}
      - {series: 'millrace_backup_interval_seconds{cluster="good",instance="2"}', values: 20x30}
      - {series: 'millrace_backup_age_seconds{cluster="hourly",instance="3"}', values: 0+60x30}
      - {series: 'millrace_backup_interval_seconds{cluster="hourly",instance="3"}', values: 3600x30}
      - {series: 'millrace_backup_age_seconds{cluster="off",instance="4"}', values: 0x30}
      - {series: 'millrace_backup_interval_seconds{cluster="off",instance="4"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 12m, alertname: MillraceBackupOld, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceBackupOld",cluster="bad"}', value: 1}]
  - name: MillraceTieredSnapshotOld
    interval: 1m
    input_series:
      - {series: 'millrace_tiered_snapshot_timestamp_seconds{cluster="bad",instance="1"}', values: 60x30}
      - {series: 'millrace_tiered_snapshot_timestamp_seconds{cluster="good",instance="2"}', values: 60x30}
      - {series: 'millrace_tiered_snapshot_timestamp_seconds{cluster="good",instance="3"}', values: 0+60x30}
      - {series: 'millrace_tiered_snapshot_timestamp_seconds{cluster="untiered",instance="4"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 19m, alertname: MillraceTieredSnapshotOld, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="MillraceTieredSnapshotOld",cluster="bad"}', value: 1}]
  - name: MillraceTieredStoreFailing
    interval: 1m
    input_series:
      - {series: 'millrace_tiered_errors_total{cause="denied",cluster="bad",instance="1"}', values: 0+7x30}
      - {series: 'millrace_tiered_errors_total{cause="unavailable",cluster="good",instance="2"}', values: 0x15 3x15}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceTieredStoreFailing, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceTieredStoreFailing",cluster="bad"}', value: 1}]
  - name: MillraceDeadLettersWaiting
    interval: 1m
    input_series:
      - {series: 'millrace_share_dead_letter_waits{cluster="bad",instance="1"}', values: 1x30}
      - {series: 'millrace_share_dead_letter_waits{cluster="good",instance="2"}', values: 1x2 0x28}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceDeadLettersWaiting, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="MillraceDeadLettersWaiting",cluster="bad"}', value: 1}]
  - name: MillraceDeadLettersDropped
    interval: 1m
    input_series:
      - {series: 'millrace_share_dropped_dead_letters_total{cluster="bad",instance="1"}', values: 0x15 3x15}
      - {series: 'millrace_share_dropped_dead_letters_total{cluster="good",instance="2"}', values: 3x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceDeadLettersDropped, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceDeadLettersDropped",cluster="bad"}', value: 1}]
  - name: MillraceMirrorPartitionStopped
    interval: 1m
    input_series:
      - {series: 'millrace_mirror_stopped_partitions{cluster="bad",instance="1",reason="expired"}', values: 0x15 3x15}
      - {series: 'millrace_mirror_stopped_partitions{cluster="good",instance="1",reason="expired"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceMirrorPartitionStopped, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceMirrorPartitionStopped",cluster="bad"}', value: 1}]
  - name: MillraceMirrorFailing
    interval: 1m
    input_series:
      - {series: 'millrace_mirror_problems{cluster="bad",instance="1"}', values: 0x5 1x25}
      - {series: 'millrace_mirror_problems{cluster="good",instance="1"}', values: 0x5 1x3 0x21}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceMirrorFailing, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceMirrorFailing",cluster="bad"}', value: 1}]
  - name: MillraceMirrorBehind
    interval: 1m
    input_series:
      - {series: 'millrace_mirror_lag_seconds{cluster="bad",instance="1",shard="0"}', values: 0+60x30}
      - {series: 'millrace_mirror_lag_seconds{cluster="good",instance="1",shard="0"}', values: 5x30}
    alert_rule_test:
      - {eval_time: 10m, alertname: MillraceMirrorBehind, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceMirrorBehind",cluster="bad"}', value: 1}]
  - name: MillraceMirrorLateWrites
    interval: 1m
    input_series:
      - {series: 'millrace_mirror_late_offsets{cluster="bad",instance="1"}', values: 0x15 3x15}
      - {series: 'millrace_mirror_late_offsets{cluster="good",instance="1"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MillraceMirrorLateWrites, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceMirrorLateWrites",cluster="bad"}', value: 1}]
  - name: MillraceRegistryDown
    interval: 1m
    input_series:
      - {series: 'up{job="millrace-registry",cluster="bad",instance="1"}', values: 1 0x30}
      - {series: 'up{job="millrace-registry",cluster="good",instance="2"}', values: 1x30}
      - {series: 'up{job="millrace-registry",cluster="good",instance="3"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceRegistryDown, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceRegistryDown",cluster="bad"}', value: 1}]
  - name: MillraceRegistryCannotRead
    interval: 1m
    input_series:
      - {series: 'millrace_registry_topic_readable{cluster="bad",instance="1"}', values: 0x30}
      - {series: 'millrace_registry_topic_readable{cluster="good",instance="2"}', values: 1x30}
    alert_rule_test:
      - {eval_time: 0m, alertname: MillraceRegistryCannotRead, exp_alerts: []}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceRegistryCannotRead",cluster="bad"}', value: 1}]
