# Alert rules for Prometheus: see docs/monitoring.md. Each one has a case in alerts.test.yml.
groups:
  - name: quorate
    rules:
      - alert: QuorateClientsFail
        expr: max by (cluster, kind) (quorate_warning{kind=~"databases_closed|lock_table_full|statements_fail|writes_fail|logins_fail"}) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Most statements, writes or logins of the clients of {{ $labels.cluster }} fail ({{ $labels.kind }})."
          action: Run "quorate doctor". Its first findings give the SQLSTATE, and the cause if that is known.
          runbook: docs/runbooks.md#quorateclientsfail

      - alert: QuorateNoLeader
        expr: max by (cluster) (quorate_leader) == 0 unless max by (cluster) (quorate_suspended) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.cluster }} that answers is the leader."
          action: Run "quorate doctor". Start the nodes that it names as missing.
          runbook: docs/runbooks.md#quoratenoleader

      - alert: QuorateSeveralLeaders
        expr: sum by (cluster) (quorate_leader) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Several nodes of {{ $labels.cluster }} lead. If they are of different shards, one hides the other's failures."
          action: Run "quorate doctor". If it finds nothing, give each shard its own label cluster in prometheus.yml.
          runbook: docs/runbooks.md#quorateseveralleaders

      - alert: QuorateNoQuorum
        expr: max by (cluster) (quorate_waiting_backends) > 0 and max by (cluster) (changes(quorate_commit_lsn_bytes[1m])) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Commits in {{ $labels.cluster }} wait, and none gets its quorum."
          action: Run "quorate doctor". Bring back the followers that don't stream. The commits then continue.
          runbook: docs/runbooks.md#quoratenoquorum

      - alert: QuorateClusterUnreachable
        expr: max by (cluster) (up{job=~"quorate.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.cluster }} answers Prometheus."
          action: Run "quorate doctor". If the cluster is well, check the token, the authority and the network of Prometheus.
          runbook: docs/runbooks.md#quorateclusterunreachable

      - alert: QuorateNodeUnreachable
        expr: up{job=~"quorate.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          action: Run "quorate doctor". Check the machine and its service. If the machine is lost, replace the node.
          runbook: docs/runbooks.md#quoratenodeunreachable

      - alert: QuoratePostgresDown
        expr: quorate_postgres_up == 0 unless quorate_suspended == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Postgres does not run on {{ $labels.node }}."
          action: Run "quorate doctor". It shows the reason, or the progress of a copy.
          runbook: docs/runbooks.md#quoratepostgresdown

      - alert: QuoratePostgresCrashes
        expr: increase(quorate_postgres_crashes_total[30m]) > 2
        labels:
          severity: warning
        annotations:
          summary: "Postgres crashes again and again on {{ $labels.node }}."
          action: Run "quorate doctor". Then read the node's log with "quorate logs", and check the kernel's log for a lack of memory.
          runbook: docs/runbooks.md#quoratepostgrescrashes

      - alert: QuorateDiskFull
        expr: quorate_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "A disk of {{ $labels.node }} is full."
          action: Run "quorate doctor". Make room in the directory that it names. Never remove files from pg_wal.
          runbook: docs/runbooks.md#quoratediskfull

      - alert: QuorateWritesRefused
        expr: quorate_disk_refuses_writes == 1 and on (instance) quorate_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.node }} refuses writes, because disks are nearly full."
          action: Run "quorate doctor". Enlarge the disks, or drop or truncate a table.
          runbook: docs/runbooks.md#quoratewritesrefused

      - alert: QuorateDiskLow
        expr: quorate_disk_low == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.node }} has little space or few inodes left."
          action: Run "quorate doctor". Enlarge the disk or remove data, before writes are refused.
          runbook: docs/runbooks.md#quoratedisklow

      - alert: QuorateClockDiffers
        # A sample is dated when its scrape begins, so a node that answers late seems ahead by up to the scrape timeout.
        expr: abs(quorate_clock_seconds - timestamp(quorate_clock_seconds)) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.node }} differs from that of Prometheus by {{ $value | humanizeDuration }}."
          action: Run "quorate doctor". Check the time synchronization on that machine with "timedatectl". If all nodes have this alert, check that of Prometheus too.
          runbook: docs/runbooks.md#quorateclockdiffers

      - alert: QuorateWraparoundNear
        expr: quorate_check_failed{check="wraparound"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Vacuum is far behind on {{ $labels.node }}, so transaction ids or multixact ids will run out."
          action: Run "quorate doctor". It names what holds vacuum back, and the command that ends it.
          runbook: docs/runbooks.md#quoratewraparoundnear

      - alert: QuorateWraparoundImminent
        expr: quorate_xid_age > 1.95e9 or quorate_multixact_age > 1.95e9
        labels:
          severity: critical
        annotations:
          summary: "Less than a tenth of the transaction ids or multixact ids are left on {{ $labels.node }}."
          action: Run "quorate doctor". Follow it now. Writes fail when the ids run out.
          runbook: docs/runbooks.md#quoratewraparoundimminent

      - alert: QuorateBadPages
        expr: quorate_bad_pages > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.node }} has a bad page in {{ $labels.table }} of database {{ $labels.database }}."
          action: Run "quorate doctor". It says whether the node heals by itself. Check the node's disk and memory.
          runbook: docs/runbooks.md#quoratebadpages

      - alert: QuorateCheckFailed
        expr: quorate_check_failed{check!="wraparound"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.node }} fails the check {{ $labels.check }}, so the next leader change may fail."
          action: Run "quorate doctor". It gives the reason and the command that fixes it.
          runbook: docs/runbooks.md#quoratecheckfailed

      - alert: QuorateCheckUnknown
        expr: max by (cluster, node) (quorate_check_unknown) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} can't make its checks."
          action: Run "quorate doctor". Its finding NOT CHECKED says why.
          runbook: docs/runbooks.md#quoratecheckunknown

      - alert: QuorateFollowerMissing
        expr: max by (cluster) (quorate_followers) < sum by (cluster) (quorate_postgres_up) - 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A running node of {{ $labels.cluster }} does not stream from the leader."
          action: Run "quorate doctor". Check the network between the node that it names and the leader.
          runbook: docs/runbooks.md#quoratefollowermissing

      - alert: QuorateFollowerLags
        expr: max by (cluster) (quorate_commit_lsn_bytes) - on (cluster) group_right () (quorate_applied_lsn_bytes > 0 unless quorate_replay_delay_seconds > 0) > 2^30
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} has more than 1 GB of WAL to replay."
          action: Run "quorate doctor". Look for a slow disk or long queries on that node.
          runbook: docs/runbooks.md#quoratefollowerlags

      - alert: QuorateSlotUnread
        expr: quorate_slot_idle_seconds{copy="false"} > 3600 or quorate_slot_wal_bytes{copy="false"} > 2^30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The slot {{ $labels.slot }} on {{ $labels.node }} has been idle for an hour, or keeps more than 1 GB of WAL."
          action: Run "quorate doctor". Restart the slot's consumer, or drop the slot.
          runbook: docs/runbooks.md#quorateslotunread

      - alert: QuorateSlotInvalid
        expr: quorate_slot_invalid{copy="false"} == 1
        labels:
          severity: warning
        annotations:
          summary: "The slot {{ $labels.slot }} on {{ $labels.node }} has lost changes."
          action: Run "quorate doctor". Drop the slot, and set up its consumer again.
          runbook: docs/runbooks.md#quorateslotinvalid

      - alert: QuorateLeaderChangesOften
        expr: max by (cluster) (changes(quorate_leader[30m])) > 3 unless max by (cluster) (max_over_time(quorate_suspended[30m])) == 1
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.cluster }} changes again and again."
          action: Run "quorate doctor". Then read the reasons in "quorate events". Look for busy hosts or a bad network.
          runbook: docs/runbooks.md#quorateleaderchangesoften

      - alert: QuorateNoOrchestrator
        expr: (max by (cluster) (quorate_followers) > 0 or max by (cluster) (quorate_suspended) == 1) unless count by (cluster) (quorate_orchestrator_term)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "No orchestrator of {{ $labels.cluster }} answers, so a failed leader may not be replaced, and a suspended cluster can't wake."
          action: Run "quorate doctor". Start the nodes that run an orchestrator, and read their logs.
          runbook: docs/runbooks.md#quoratenoorchestrator

      - alert: QuorateLeaderInTrouble
        expr: max by (cluster, row) (quorate_orchestrator_verdict{row!="leader_well",row!="cluster_suspended"}) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "An orchestrator of {{ $labels.cluster }} reports {{ $labels.row }}."
          action: Run "quorate doctor". If it finds nothing, "quorate explain" says why the leader stays.
          runbook: docs/runbooks.md#quorateleaderintrouble

      - alert: QuorateFailoverPaused
        expr: max by (cluster) (quorate_failover_paused_seconds) > 0
        labels:
          severity: warning
        annotations:
          summary: "Automatic failover of {{ $labels.cluster }} is paused."
          action: Run "quorate doctor". When the work is done, run "quorate leader resume-failover". Until then nothing replaces a failed leader.
          runbook: docs/runbooks.md#quoratefailoverpaused

      - alert: QuorateHostTooBusy
        expr: quorate_strain_seconds >= 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} waits long for its processors or its disk."
          action: Run "quorate doctor". Move other work off that host, or use a larger one. Until then failovers take longer.
          runbook: docs/runbooks.md#quoratehosttoobusy

      - alert: QuorateBackupAlarm
        expr: max by (cluster, code) (quorate_backup_alarm) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The backups of {{ $labels.cluster }} report {{ $labels.code }}."
          action: Run "quorate doctor". Its finding about backups says what to do.
          runbook: docs/runbooks.md#quoratebackupalarm

      - alert: QuorateBackupDamaged
        expr: quorate_backup_found_damage == 1
        labels:
          severity: critical
        annotations:
          summary: "A backup of {{ $labels.cluster }} has found damaged pages, says {{ $labels.node }}."
          action: Run "quorate doctor". It names the node and the table. The good backups are kept.
          runbook: docs/runbooks.md#quoratebackupdamaged

      - alert: QuorateNoBackup
        expr: max by (cluster) (quorate_backups) == 0 unless max by (cluster) (quorate_suspended) == 1
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }} sees no sound backup in its repository."
          action: Run "quorate doctor". If it finds nothing and no backup is running, run "quorate backup now" and read its error.
          runbook: docs/runbooks.md#quoratenobackup

      - alert: QuorateCommitsNotRestorable
        expr: time() - max by (cluster) (quorate_restorable_timestamp_seconds) > 300 and max by (cluster) (max_over_time(quorate_backups[1d])) > 0 unless max by (cluster) (quorate_suspended) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The repository of {{ $labels.cluster }} may lack more than 5 minutes of commits."
          action: Run "quorate doctor". Repair the repository before WAL is dropped.
          runbook: docs/runbooks.md#quoratecommitsnotrestorable

      - alert: QuorateGatewayDown
        expr: max by (cluster, instance) (max_over_time(quorate_gateway_clients[1d])) and on (instance) up == 1 unless on (instance) quorate_gateway_clients
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The gateway on {{ $labels.instance }} does not answer any more."
          action: Run "quorate doctor". Then read the node's log with "quorate logs". Send clients to the other nodes meanwhile.
          runbook: docs/runbooks.md#quorategatewaydown

      - alert: QuorateClientsWait
        expr: sum by (cluster, database) (quorate_gateway_pool_waiting) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ $labels.database }} wait for a server connection."
          action: Run "quorate doctor". It names the client that keeps the connections. If none does, enlarge the pool or max_connections.
          runbook: docs/runbooks.md#quorateclientswait

      - alert: QuorateWritersStuck
        expr: quorate_warning{kind="writers_stuck"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Writers on {{ $labels.node }} wait for locks that one transaction holds."
          action: Run "quorate doctor". It shows the blocking session, and the command that ends it.
          runbook: docs/runbooks.md#quoratewritersstuck

      - alert: QuorateLockWaits
        expr: quorate_warning{kind="lock_waits"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A session on {{ $labels.node }} has been waiting for a lock for minutes."
          action: Run "quorate doctor". End the blocking session, or cancel the one that waits.
          runbook: docs/runbooks.md#quoratelockwaits

      - alert: QuorateLongTransaction
        expr: quorate_warning{kind="long_transaction"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A transaction on {{ $labels.node }} has been open or idle for long, and may hold vacuum back."
          action: Run "quorate doctor". It names the session.
          runbook: docs/runbooks.md#quoratelongtransaction

      - alert: QuorateConnectionsHigh
        expr: quorate_warning{kind="many_connections"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Clients that bypass the gateways are using up the connections of {{ $labels.node }}."
          action: Run "quorate doctor". If it names no client, "quorate sessions" shows which application has the connections.
          runbook: docs/runbooks.md#quorateconnectionshigh

      - alert: QuorateDiskFilling
        expr: quorate_disk_full_in_seconds < 6 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "At the present rate, {{ $labels.node }} will have no room for writes in {{ $value | humanizeDuration }}."
          action: Run "quorate doctor". Enlarge the disk. "quorate tables" shows which tables grow.
          runbook: docs/runbooks.md#quoratediskfilling

      - alert: QuorateTempFilesHigh
        expr: rate(quorate_temp_bytes_total[10m]) > 20 * 2^20 or quorate_temp_file_bytes > quorate_disk_free_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Queries on {{ $labels.node }} write large temporary files."
          action: Run "quorate doctor". Then look for large sorts and joins in "quorate queries", and for a missing index.
          runbook: docs/runbooks.md#quoratetempfileshigh

      - alert: QuorateInDoubt
        expr: max by (cluster) (quorate_in_doubt_seconds) > 10
        labels:
          severity: critical
        annotations:
          summary: "A transaction over several shards is in doubt on {{ $labels.cluster }}, and keeps its locks."
          action: Run "quorate doctor". It says which shard must come back, or that you must decide.
          runbook: docs/runbooks.md#quorateindoubt

      - alert: QuorateJobStopped
        expr: max by (cluster) (quorate_jobs_stopped) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A planned change of {{ $labels.cluster }} has stopped before its end."
          action: Run "quorate doctor". Repeat the command that it names, or run "quorate job cancel".
          runbook: docs/runbooks.md#quoratejobstopped

      - alert: QuorateGrowthNeedsAttention
        expr: max by (cluster) (quorate_growth_state{state="attention"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Automatic growth of {{ $labels.cluster }} can't take its next step without you."
          action: Run "quorate doctor". It says what is missing.
          runbook: docs/runbooks.md#quorategrowthneedsattention

      - alert: QuorateRestorePointOld
        expr: max by (cluster) (quorate_restore_point_age_seconds) > 300
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No common restore point has the commits of the last minutes on the shards of {{ $labels.cluster }}."
          action: Run "quorate doctor". It names the shard that is in the way.
          runbook: docs/runbooks.md#quoraterestorepointold
