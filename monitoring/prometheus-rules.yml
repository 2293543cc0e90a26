# Alerts for an Allwrite cluster. In prometheus.yml:
#
#   rule_files: [prometheus-rules.yml]
#   scrape_configs:
#     - job_name: allwrite
#       static_configs: [{ targets: ['127.0.0.1:15435'] }]   # base port + 3, one target per machine
#
# If the job scrapes several clusters, give each cluster's targets a label: labels: { cluster: shop }.
groups:
  - name: allwrite
    rules:
      - alert: AllwriteUnreachable
        expr: up{job="allwrite"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The cluster at {{ $labels.instance }} is unreachable
          description: 'Check it with "allwrite status". If it is stopped, run "allwrite up".'

      - alert: AllwriteNoNodeReady
        expr: sum without (node) (allwrite_node_ready) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: No node of {{ $labels.instance }} accepts connections
          description: '"allwrite status" shows the reason below its table.'

      - alert: AllwriteNodeDown
        expr: allwrite_node_up == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} of {{ $labels.instance }} is down or unresponsive
          description: 'Check "allwrite status". If the node was stopped, run "allwrite start {{ $labels.node }}".'

      - alert: AllwriteNodeKeepsDiverging
        expr: allwrite_node_rebuild_timestamp_seconds > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} of {{ $labels.instance }} keeps diverging, and waits until {{ $value | humanizeTimestamp }} for its next rebuild
          description: '"allwrite status" shows the reason below its table.'

      - alert: AllwriteNodeFallsBehind
        expr: allwrite_node_lag_entries > 1000 and deriv(allwrite_node_lag_entries[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} of {{ $labels.instance }} lags by {{ $value }} journal entries, and the lag is growing

      - alert: AllwriteClientsWait
        expr: allwrite_proxy_clients_waiting > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} clients of endpoint {{ $labels.endpoint }} are waiting for a server connection'

      - alert: AllwriteOverloaded
        expr: allwrite_proxy_admission_waiting > 0 or increase(allwrite_proxy_admission_refused_total[2m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Transactions on endpoint {{ $labels.endpoint }} are waiting because queries saturate the CPUs of a node
          description: 'Find the expensive statements on the Load page of the console, move them to the reader endpoint, or add CPUs.'

      - alert: AllwriteOutcomeUnknown
        expr: increase(allwrite_proxy_replays_total{outcome="unknown"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: Transactions on endpoint {{ $labels.endpoint }} ended with an unknown commit outcome (08007)

      - alert: AllwritePaused
        expr: allwrite_paused == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The cluster at {{ $labels.instance }} has been paused for ten minutes
          description: 'Run "allwrite resume" to unblock clients.'

      - alert: AllwriteNodesDiffer
        expr: max by (job, cluster) (allwrite_verify_unresolved) > 0
        labels: { severity: critical }
        annotations:
          summary: The nodes differ without a majority, or an index is corrupt
          description: '"allwrite status" names the objects. Run "allwrite verify" for details.'

      - alert: AllwriteDifferenceFound
        expr: max by (job, cluster) (allwrite_verify_differences) > 0
        labels: { severity: warning }
        annotations:
          summary: The latest verification found {{ $value }} differences between the nodes
          description: 'Review the rows in the directory "differences" of the repaired nodes, and take a new backup.'

      - alert: AllwriteVerificationOverdue
        expr: time() - max by (job, cluster) (allwrite_verify_last_complete_timestamp_seconds) > 3 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: No verification has checked all nodes completely for three days
          description: '"allwrite verify" shows what cannot be checked.'

      - alert: AllwriteSlotLagging
        expr: max by (job, cluster, slot) (allwrite_slot_retained_bytes / allwrite_slot_retained_limit_bytes) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Replication slot {{ $labels.slot }} retains more than half of the WAL that it may
          description: 'Start its consumer, drop the slot, or raise --slot-wal.'

      - alert: AllwriteSlotLost
        expr: max by (job, cluster, slot) (allwrite_slot_lost) > 0
        labels: { severity: critical }
        annotations:
          summary: No node has the changes that replication slot {{ $labels.slot }} needs
          description: 'Drop the slot, and start its consumer again from a snapshot.'

      - alert: AllwriteNoBackup
        expr: >-
          count by (job, cluster) (allwrite_journal_position)
          unless count by (job, cluster) (allwrite_backup_age_seconds or allwrite_archive_lag_seconds)
        for: 24h
        labels: { severity: warning }
        annotations:
          summary: No machine of the cluster has recorded a backup
          description: 'Start the machines with --backup-to and --backup-every.'

      - alert: AllwriteBackupOld
        expr: min by (job, cluster) (allwrite_backup_age_seconds) > 2 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The newest base backup is {{ $value | humanizeDuration }} old
          description: 'Check "allwrite status" and --backup-every. "backup --follow" does not repeat the base backup.'

      - alert: AllwriteArchiveLagging
        expr: min by (job, cluster) (allwrite_archive_lag_seconds) > 300
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The journal archive is {{ $value | humanizeDuration }} behind
          description: 'Check "allwrite status", or that "allwrite backup --follow" is running and can reach its destination.'

      - alert: AllwriteBackupFailing
        expr: allwrite_backup_failure == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Backups fail on {{ $labels.instance }}: {{ $labels.reason }}'
          description: '"allwrite status" shows the details.'

      - alert: AllwriteBackupNotRunning
        expr: max by (job, cluster) (allwrite_backup_active) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No machine runs the cluster's backups
          description: A machine of the primary region needs a backup schedule, a node and a quorum.

      - alert: AllwriteJournalNearCap
        expr: >-
          allwrite_journal_size_bytes > 0.8 * allwrite_journal_cap_bytes
          and allwrite_journal_size_bytes > 1.1 * allwrite_journal_retain_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The journal on {{ $labels.instance }} has grown to {{ $value | humanize1024 }}B
          description: A lagging node, a backup or the backtrack window retains entries. At --journal-cap they are deleted regardless.

      - alert: AllwriteJournalDiskLow
        expr: allwrite_journal_disk_free_bytes < 2 ^ 30
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The journal's disk on {{ $labels.instance }} has {{ $value | humanize1024 }}B free
          description: Commits fail if the disk fills up.

      - alert: AllwriteVoteLost
        expr: allwrite_votes_available < allwrite_votes_expected
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} can reach only {{ $value }} voting members'
          description: 'Fault tolerance is reduced. "allwrite status" shows which machine is affected.'

      - alert: AllwriteCopyMissing
        expr: allwrite_copies_complete < allwrite_copies_expected
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} can reach only {{ $value }} machines with complete data'
          description: Do not replace another machine or disk yet.

      - alert: AllwriteLastCopy
        expr: allwrite_copies_complete < clamp_max(allwrite_copies_expected, 2)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} can reach at most one machine with complete data'
          description: 'If that disk is lost, only the backups remain. "allwrite status" shows which machine has it.'

      - alert: AllwriteNoQuorum
        expr: allwrite_votes_available == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} has no quorum and cannot commit'

      - alert: AllwriteRegionLagging
        expr: max by (job, cluster, region) (allwrite_region_lag_seconds) > 30
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Region {{ $labels.region }} is {{ $value | humanizeDuration }} behind
          description: Its readers see old data, and a failover to it would lose the later commits.

      - alert: AllwriteRegionUnreachable
        expr: allwrite_region_contact_age_seconds > 15
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} has had no contact with region {{ $labels.region }} for {{ $value | humanizeDuration }}'
          description: 'A secondary region cannot commit without the primary. "allwrite status" shows the role of each region.'

      - alert: AllwriteRpoBlocked
        expr: allwrite_rpo_blocked == 1
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: Commits are waiting because no secondary region is within the RPO bound
          description: 'Restore a secondary region, or run "allwrite region rpo off".'

      - alert: AllwriteCertificateExpiring
        expr: allwrite_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.certificate }} certificate on {{ $labels.instance }} expires within 14 days or is unreadable
