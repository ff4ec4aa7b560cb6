# promtool test rules alerts.test.yml
# Each alert must fire for the cluster "ill", and not for the cluster "well".
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - interval: 30s
    input_series:
      - { series: 'quorate_warning{kind="statements_fail",cluster="well",instance="well"}', values: 0x39 1 0x20 }
      - { series: 'quorate_warning{kind="writes_fail",cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateClientsFail",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_leader{cluster="well",instance="well"}', values: 1x60 }
      - { series: 'quorate_leader{cluster="ill",instance="ill"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateNoLeader",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_leader{cluster="well",instance="old"}', values: 1x30 0x30 }
      - { series: 'quorate_leader{cluster="well",instance="new"}', values: 0x26 1x34 }
      - { series: 'quorate_leader{cluster="ill",instance="s1"}', values: 1x60 }
      - { series: 'quorate_leader{cluster="ill",instance="s2"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateSeveralLeaders",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_waiting_backends{cluster="well",instance="well"}', values: 3x60 }
      - { series: 'quorate_commit_lsn_bytes{cluster="well",instance="well"}', values: 1+9x60 }
      - { series: 'quorate_waiting_backends{cluster="ill",instance="ill"}', values: 3x60 }
      - { series: 'quorate_commit_lsn_bytes{cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateNoQuorum",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'up{cluster="well",instance="well",job="quorate"}', values: 1x60 }
      - { series: 'up{cluster="ill",instance="ill",job="quorate"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateClusterUnreachable",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'up{cluster="well",instance="well",job="quorate"}', values: 1x60 }
      - { series: 'up{cluster="ill",instance="ill",job="quorate"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateNodeUnreachable",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_postgres_up{cluster="well",instance="well"}', values: 1x60 }
      - { series: 'quorate_postgres_up{cluster="ill",instance="ill"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuoratePostgresDown",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_postgres_crashes_total{cluster="well",instance="well"}', values: 0x20 1x40 }
      - { series: 'quorate_postgres_crashes_total{cluster="ill",instance="ill"}', values: 0+1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuoratePostgresCrashes",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_disk_full{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_disk_full{cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateDiskFull",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_disk_refuses_writes{cluster="well",instance="well"}', values: 1x60 }
      - { series: 'quorate_disk_refuses_writes{cluster="ill",instance="ill"}', values: 1x60 }
      - { series: 'quorate_leader{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_leader{cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateWritesRefused",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_disk_low{cluster="well",instance="well"}', values: 0x37 1 1 0x20 }
      - { series: 'quorate_disk_low{cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateDiskLow",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_clock_seconds{cluster="well",instance="well"}', values: 2+30x60 }
      - { series: 'quorate_clock_seconds{cluster="ill",instance="ahead"}', values: 60+30x60 }
      - { series: 'quorate_clock_seconds{cluster="ill",instance="behind"}', values: -60+30x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateClockDiffers",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 2 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_check_failed{check="wraparound",cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_check_failed{check="wraparound",cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateWraparoundNear",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_xid_age{cluster="well",instance="well"}', values: 600000000x60 }
      - { series: 'quorate_multixact_age{cluster="ill",instance="ill"}', values: 2000000000x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateWraparoundImminent",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_bad_pages{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_bad_pages{cluster="ill",instance="ill",database="app",table="public.t"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateBadPages",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_check_failed{cluster="well",instance="well",node="n1",check="replay"}', values: 0x38 1 0x20 }
      - { series: 'quorate_check_failed{cluster="ill",instance="ill",node="n1",check="replay"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateCheckFailed",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_check_unknown{cluster="well",instance="well",node="n1",check="replay"}', values: 0x38 1 0x20 }
      - { series: 'quorate_check_unknown{cluster="ill",instance="ill",node="n1",check="replay"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateCheckUnknown",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_followers{cluster="well",instance="well"}', values: 1x60 }
      - { series: 'quorate_postgres_up{cluster="well",instance="well",node="n1"}', values: 1x60 }
      - { series: 'quorate_postgres_up{cluster="well",instance="well",node="n2"}', values: 1x60 }
      - { series: 'quorate_followers{cluster="ill",instance="ill"}', values: 0x60 }
      - { series: 'quorate_postgres_up{cluster="ill",instance="ill",node="n1"}', values: 1x60 }
      - { series: 'quorate_postgres_up{cluster="ill",instance="ill",node="n2"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateFollowerMissing",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_commit_lsn_bytes{cluster="well",instance="well"}', values: 3000000000x60 }
      - { series: 'quorate_applied_lsn_bytes{cluster="well",instance="well"}', values: 2900000000x60 }
      - { series: 'quorate_applied_lsn_bytes{cluster="well",instance="delayed"}', values: 1x60 }
      - { series: 'quorate_replay_delay_seconds{cluster="well",instance="delayed"}', values: 3600x60 }
      - { series: 'quorate_commit_lsn_bytes{cluster="ill",instance="ill"}', values: 3000000000x60 }
      - { series: 'quorate_applied_lsn_bytes{cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateFollowerLags",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_slot_idle_seconds{cluster="well",slot="a",copy="false"}', values: 0+30x60 }
      - { series: 'quorate_slot_wal_bytes{cluster="well",slot="a",copy="true"}', values: 3000000000x60 }
      - { series: 'quorate_slot_idle_seconds{cluster="ill",slot="a",copy="false"}', values: 3600+30x60 }
      - { series: 'quorate_slot_wal_bytes{cluster="ill",slot="b",copy="false"}', values: 3000000000x60 }
      - { series: 'quorate_slot_invalid{cluster="well",slot="a",copy="false"}', values: 0x60 }
      - { series: 'quorate_slot_invalid{cluster="ill",slot="c",copy="false"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateSlotUnread",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 2 }]
      - expr: count by (cluster) (ALERTS{alertname="QuorateSlotInvalid",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_leader{cluster="well",instance="well"}', values: 0x20 1x10 0x30 }
      - { series: 'quorate_leader{cluster="ill",instance="ill"}', values: 0x20 1 0 1 0x40 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateLeaderChangesOften",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_followers{cluster="well",instance="well"}', values: 2x60 }
      - { series: 'quorate_orchestrator_term{cluster="well",instance="well"}', values: 4x60 }
      - { series: 'quorate_followers{cluster="ill",instance="ill"}', values: 2x60 }
      - { series: 'quorate_orchestrator_term{cluster="ill",instance="ill"}', values: 4 stale }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateNoOrchestrator",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_orchestrator_verdict{cluster="well",instance="well",row="leader_well"}', values: 1x60 }
      - { series: 'quorate_orchestrator_verdict{cluster="well",instance="well",row="leader_without_quorum"}', values: 1 stale }
      - { series: 'quorate_orchestrator_verdict{cluster="ill",instance="ill",row="leader_well"}', values: 1 stale }
      - { series: 'quorate_orchestrator_verdict{cluster="ill",instance="ill",row="leader_without_quorum"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateLeaderInTrouble",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_failover_paused_seconds{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_failover_paused_seconds{cluster="ill",instance="ill"}', values: 3600-30x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateFailoverPaused",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_strain_seconds{cluster="well",instance="well"}', values: 0.2x60 }
      - { series: 'quorate_strain_seconds{cluster="ill",instance="ill"}', values: 2x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateHostTooBusy",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_backup_alarm{cluster="well",instance="well",code="archive_gap"}', values: 1 stale }
      - { series: 'quorate_backup_alarm{cluster="ill",instance="ill",code="archive_gap"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateBackupAlarm",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_backup_found_damage{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_backup_found_damage{cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateBackupDamaged",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_backups{cluster="well",instance="well"}', values: 1x300 }
      - { series: 'quorate_backups{cluster="ill",instance="ill"}', values: 0x300 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateNoBackup",alertstate="firing"})
        eval_time: 130m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_restorable_timestamp_seconds{cluster="well",instance="well"}', values: 0+30x60 }
      - { series: 'quorate_backups{cluster="well",instance="well"}', values: 1x60 }
      - { series: 'quorate_restorable_timestamp_seconds{cluster="ill",instance="ill"}', values: 60x60 }
      - { series: 'quorate_backups{cluster="ill",instance="ill"}', values: 1 0x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateCommitsNotRestorable",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_gateway_clients{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'up{cluster="well",instance="well"}', values: 1x60 }
      - { series: 'quorate_gateway_clients{cluster="ill",instance="ill"}', values: 0 stale }
      - { series: 'up{cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateGatewayDown",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_gateway_pool_waiting{cluster="well",instance="well",database="app"}', values: 0x60 }
      - { series: 'quorate_gateway_pool_waiting{cluster="ill",instance="ill",database="app"}', values: 4x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateClientsWait",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_warning{kind="writers_stuck",cluster="well",instance="well"}', values: 0x39 1 0x20 }
      - { series: 'quorate_warning{kind="writers_stuck",cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateWritersStuck",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_warning{kind="lock_waits",cluster="well",instance="well"}', values: 0x36 1x4 0x20 }
      - { series: 'quorate_warning{kind="lock_waits",cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateLockWaits",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_warning{kind="long_transaction",cluster="well",instance="well"}', values: 0x30 1x10 0x20 }
      - { series: 'quorate_warning{kind="long_transaction",cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateLongTransaction",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_warning{kind="many_connections",cluster="well",instance="well"}', values: 0x36 1x4 0x20 }
      - { series: 'quorate_warning{kind="many_connections",cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateConnectionsHigh",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_disk_full_in_seconds{cluster="well",instance="well"}', values: 900000x30 3000x10 900000x20 }
      - { series: 'quorate_disk_full_in_seconds{cluster="ill",instance="ill"}', values: 20000-30x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateDiskFilling",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_temp_bytes_total{cluster="well",instance="well"}', values: 0+30000000x60 }
      - { series: 'quorate_temp_bytes_total{cluster="ill",instance="ill"}', values: 0+900000000x60 }
      - { series: 'quorate_temp_file_bytes{cluster="well",instance="well"}', values: 1000x60 }
      - { series: 'quorate_disk_free_bytes{cluster="well",instance="well"}', values: 5000x60 }
      - { series: 'quorate_temp_file_bytes{cluster="ill",instance="other"}', values: 9000x60 }
      - { series: 'quorate_disk_free_bytes{cluster="ill",instance="other"}', values: 5000x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateTempFilesHigh",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster="ill"}', value: 2 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_in_doubt_seconds{cluster="well",instance="well"}', values: 2x60 }
      - { series: 'quorate_in_doubt_seconds{cluster="ill",instance="ill"}', values: 0+30x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateInDoubt",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_jobs_stopped{cluster="well",instance="well"}', values: 1 1 0x58 }
      - { series: 'quorate_jobs_stopped{cluster="ill",instance="ill"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateJobStopped",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_growth_state{cluster="well",instance="well",state="working"}', values: 1x60 }
      - { series: 'quorate_growth_state{cluster="well",instance="well",state="attention"}', values: 1 1 0x58 }
      - { series: 'quorate_growth_state{cluster="ill",instance="ill",state="attention"}', values: 1x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateGrowthNeedsAttention",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_restore_point_age_seconds{cluster="well",instance="well"}', values: 60x60 }
      - { series: 'quorate_restore_point_age_seconds{cluster="ill",instance="ill"}', values: 0+30x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname="QuorateRestorePointOld",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{cluster="ill"}', value: 1 }]

  - interval: 30s
    input_series:
      - { series: 'quorate_suspended{cluster="well",instance="well"}', values: 1x60 }
      - { series: 'quorate_leader{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_postgres_up{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_backups{cluster="well",instance="well"}', values: 1x60 }
      - { series: 'quorate_restorable_timestamp_seconds{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_orchestrator_term{cluster="well",instance="well"}', values: 0x60 }
      - { series: 'quorate_suspended{cluster="unwatched",instance="unwatched"}', values: 1x60 }
      - { series: 'quorate_suspended{cluster="ill",instance="ill"}', values: 0x60 }
      - { series: 'quorate_leader{cluster="ill",instance="ill"}', values: 0x60 }
      - { series: 'quorate_postgres_up{cluster="ill",instance="ill"}', values: 0x60 }
      - { series: 'quorate_backups{cluster="ill",instance="ill"}', values: 1x60 }
      - { series: 'quorate_restorable_timestamp_seconds{cluster="ill",instance="ill"}', values: 0x60 }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{ labels: '{cluster="ill"}', value: 3 }, { labels: '{cluster="unwatched"}', value: 1 }]
