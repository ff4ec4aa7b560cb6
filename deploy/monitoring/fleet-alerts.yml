# More alert rules, for a fleet: see docs/fleet.md. Each one has a case in fleet-alerts.test.yml.
groups:
  - name: quorate-fleet
    rules:
      - alert: QuorateFleetNoWrites
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="no_writes"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.database }} can't write, or couldn't wake."
          action: Run "quorate explain --tenant {{ $labels.database }}". Start the hosts that it names as missing.
          runbook: docs/fleet-runbooks.md#quoratefleetnowrites

      - alert: QuorateFleetNodeMissing
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="node_missing"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A node of {{ $labels.database }} is away, or doesn't stream."
          action: Run "quorate fleet hosts" and "quorate status --tenant {{ $labels.database }}".
          runbook: docs/fleet-runbooks.md#quoratefleetnodemissing

      - alert: QuorateFleetDiskFull
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="disk_full"})
        labels:
          severity: critical
        annotations:
          summary: "A disk of {{ $labels.database }} is full."
          action: Make room in the directory that "quorate status --tenant {{ $labels.database }}" names.
          runbook: docs/fleet-runbooks.md#quoratefleetdiskfull

      - alert: QuorateFleetDiskLow
        expr: count by (cluster) (max by (cluster, database) (quorate_fleet_trouble{kind="disk_low"}))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} databases have a node on a disk with little room."
          action: Enlarge the disk of their host or remove data, before writes are refused.
          runbook: docs/fleet-runbooks.md#quoratefleetdisklow

      - alert: QuorateFleetBadPages
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="bad_pages"})
        labels:
          severity: critical
        annotations:
          summary: "A node of {{ $labels.database }} has a bad page."
          action: Run "quorate status --tenant {{ $labels.database }}". It names the node and the table.
          runbook: docs/fleet-runbooks.md#quoratefleetbadpages

      - alert: QuorateFleetCheckFailed
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="check_failed"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A node of {{ $labels.database }} fails a check."
          action: Run "quorate status --tenant {{ $labels.database }}". It says what mends it.
          runbook: docs/fleet-runbooks.md#quoratefleetcheckfailed

      - alert: QuorateFleetFailoverPaused
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="failover_paused"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Automatic failover of {{ $labels.database }} is paused."
          action: When the work is done, run "quorate leader resume-failover --tenant {{ $labels.database }}".
          runbook: docs/fleet-runbooks.md#quoratefleetfailoverpaused

      - alert: QuorateFleetBackupAlarm
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="backup_alarm"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The backups of {{ $labels.database }} have an alarm."
          action: Run "quorate status --tenant {{ $labels.database }}". Its line ALARM says what to do.
          runbook: docs/fleet-runbooks.md#quoratefleetbackupalarm

      - alert: QuorateFleetNoBackup
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="no_backup"})
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.database }} sees no sound backup in its repository."
          action: Run "quorate backup now --tenant {{ $labels.database }}", and read its error.
          runbook: docs/fleet-runbooks.md#quoratefleetnobackup

      - alert: QuorateFleetCommitsNotRestorable
        expr: max by (cluster, database) (quorate_fleet_trouble{kind="not_restorable"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The repository of {{ $labels.database }} may lack more than 5 minutes of commits."
          action: Run "quorate status --tenant {{ $labels.database }}". Repair the repository before WAL is dropped.
          runbook: docs/fleet-runbooks.md#quoratefleetcommitsnotrestorable

      - alert: QuorateFleetCertificateExpires
        expr: quorate_fleet_certificate_expiry_timestamp_seconds - time() < 90 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 90 days."
          action: Run "quorate fleet tend", and check its timer.
          runbook: docs/fleet-runbooks.md#quoratefleetcertificateexpires

      - alert: QuorateFleetNotTended
        expr: time() - max by (cluster) (quorate_fleet_tended_timestamp_seconds) > 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The upkeep of {{ $labels.cluster }} fails, or doesn't run."
          action: Read "journalctl -u quorate-tend" on the machine for the commands.
          runbook: docs/fleet-runbooks.md#quoratefleetnottended

      - alert: QuorateFleetGatewayDown
        expr: quorate_fleet_watched_clusters unless on (instance) quorate_gateway_fleet_tenants
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The gateway on {{ $labels.instance }} does not answer."
          action: Read log/gateway.log on that host. Send clients to the other hosts meanwhile.
          runbook: docs/fleet-runbooks.md#quoratefleetgatewaydown

      - alert: QuorateFleetMapOld
        expr: quorate_gateway_fleet_map_age_seconds > 60
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The gateway on {{ $labels.instance }} can't read the map."
          action: Run "quorate status --tenant fleet". Check the network of that host.
          runbook: docs/fleet-runbooks.md#quoratefleetmapold

      - alert: QuorateFleetClientsWait
        expr: quorate_gateway_fleet_stalled_tenants + quorate_gateway_fleet_held_logins > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Clients on {{ $labels.instance }} wait for a leader, or for their turn to wake a database."
          action: Read log/gateway.log on that host. Look for failed logins.
          runbook: docs/fleet-runbooks.md#quoratefleetclientswait
