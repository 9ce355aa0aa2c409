# Alert rules for Prometheus. The limits for leader changes, failed commands, errors and syncs are
# those of etcd's rules (contrib/mixin). A limit for a quantile must be the bound of a bucket.
groups:
  - name: liferaft
    rules:
      - alert: LiferaftNoLeader
        expr: liferaft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node_id }} has known no leader for a minute."
          runbook: docs/guides/operations/troubleshooting.md#no-leader

      - alert: LiferaftMajorityDown
        expr: 2 * sum by (job) (up{job=~"liferaft.*"}) <= count by (job) (up{job=~"liferaft.*"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No majority of the nodes of {{ $labels.job }} answers."
          runbook: docs/guides/operations/troubleshooting.md#no-leader

      # The rules on `up` need a job named liferaft, and a pod that is gone has no `up`. This alert
      # ends after an hour, because the cluster may have been shut down or renamed on purpose.
      - alert: LiferaftClusterGone
        expr: >-
          max by (cluster_name) (max_over_time(liferaft_has_leader[1h]))
          unless max by (cluster_name) (liferaft_has_leader)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node of cluster {{ $labels.cluster_name }} answers."
          runbook: docs/guides/operations/troubleshooting.md#no-leader

      - alert: LiferaftNodeDown
        expr: up{job=~"liferaft.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          runbook: docs/guides/operations/troubleshooting.md#a-node-is-down

      - alert: LiferaftNoSpareVoter
        expr: liferaft_spare_voters < 1 and liferaft_members >= 3
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One more failure would stop cluster {{ $labels.cluster_name }}."
          runbook: docs/guides/operations/troubleshooting.md#a-node-is-down

      - alert: LiferaftMemberUnreachable
        expr: liferaft_peer_up == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node_id }} cannot reach {{ $labels.peer }}."
          runbook: docs/guides/operations/troubleshooting.md#a-node-is-down

      - alert: LiferaftFrequentLeaderChanges
        expr: max by (cluster_name) (increase(liferaft_leader_changes_total[15m])) >= 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The leader of cluster {{ $labels.cluster_name }} changes often."
          runbook: docs/guides/operations/troubleshooting.md#the-leader-changes-often

      - alert: LiferaftSlowEventLoop
        expr: histogram_quantile(0.99, rate(liferaft_loop_delay_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The event loop of {{ $labels.node_id }} is often blocked."
          runbook: docs/guides/operations/troubleshooting.md#the-leader-changes-often

      - alert: LiferaftSlowNetwork
        expr: histogram_quantile(0.99, rate(liferaft_peer_round_trip_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Requests of {{ $labels.node_id }} to other members take more than 250 ms."
          runbook: docs/guides/operations/troubleshooting.md#the-leader-changes-often

      - alert: LiferaftApplyingStopped
        expr: liferaft_applying_stopped == 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node_id }} cannot execute the commands of the log."
          runbook: docs/guides/operations/troubleshooting.md#a-node-has-stopped-applying

      - alert: LiferaftReplicasDiffered
        expr: liferaft_replicas_differed == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node_id }} found that the states of the nodes differed, or may differ."
          runbook: docs/guides/operations/troubleshooting.md#the-replicas-differ

      - alert: LiferaftCommandsFail
        expr: rate(liferaft_proposals_failed_total[5m]) > 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node_id }} refuses or loses more than five commands per second."
          runbook: docs/guides/operations/troubleshooting.md#calls-fail-or-are-slow

      - alert: LiferaftSlowCommits
        expr: histogram_quantile(0.99, rate(liferaft_commit_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Commands on {{ $labels.node_id }} take more than 0.5 s."
          runbook: docs/guides/operations/troubleshooting.md#calls-fail-or-are-slow

      - alert: LiferaftMethodErrors
        expr: sum by (cluster_name, object) (rate(liferaft_server_calls_total{outcome="error"}[5m]))
          > 0.01 * sum by (cluster_name, object) (rate(liferaft_server_calls_total[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 1 % of the calls of {{ $labels.object }} raise an undeclared exception."
          runbook: docs/guides/operations/troubleshooting.md#calls-fail-or-are-slow

      - alert: LiferaftSlowDisk
        expr: histogram_quantile(0.99, rate(liferaft_wal_sync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Syncs of the log on {{ $labels.node_id }} take more than 0.5 s."
          runbook: docs/guides/operations/troubleshooting.md#a-disk-is-full-or-slow

      - alert: LiferaftDiskBlocked
        expr: liferaft_disk_blocked == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node_id }} stores no entries, because its disk is full or does not answer."
          runbook: docs/guides/operations/troubleshooting.md#a-disk-is-full-or-slow

      - alert: LiferaftDiskFilling
        expr: predict_linear(liferaft_disk_free_bytes[1h], 4 * 3600) < 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.node_id }} will be full within four hours."
          runbook: docs/guides/operations/troubleshooting.md#a-disk-is-full-or-slow

      - alert: LiferaftValuesMissing
        expr: liferaft_missing_values > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node_id }} lacks large values of actors, and has not repaired them."
          runbook: docs/guides/operations/troubleshooting.md#large-values-are-missing

      - alert: LiferaftSnapshotFails
        expr: liferaft_snapshot_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node_id }} cannot store a snapshot."
          runbook: docs/guides/operations/troubleshooting.md#a-snapshot-or-backup-fails

      - alert: LiferaftStateInvalid
        expr: liferaft_state_invalid == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A value in the state of {{ $labels.node_id }} does not fit its annotation."
          runbook: docs/guides/operations/troubleshooting.md#the-state-is-invalid

      - alert: LiferaftBackupFails
        expr: liferaft_backup_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node_id }} cannot write a backup."
          runbook: docs/guides/operations/troubleshooting.md#a-snapshot-or-backup-fails

      # A node that has never written a backup reports the time 0.
      - alert: LiferaftBackupTooOld
        expr: time() - liferaft_backup_timestamp_seconds > 2 * liferaft_backup_interval_seconds
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node_id }} has no backup from the last two intervals."
          runbook: docs/guides/operations/troubleshooting.md#a-snapshot-or-backup-fails

      - alert: LiferaftCertificateEnds
        expr: liferaft_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.node_id }} or of its authority ends within 30 days."
          runbook: docs/guides/operations/troubleshooting.md#a-certificate-is-wrong

      - alert: LiferaftQuotaAlmostFull
        expr: max by (cluster_name, object) (liferaft_quota_used_bytes / liferaft_quota_bytes) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.object }} of cluster {{ $labels.cluster_name }} uses more than 80 % of its memory quota."
          runbook: docs/guides/operations/troubleshooting.md#a-quota-is-full

      - alert: LiferaftDiskQuotaAlmostFull
        expr: max by (cluster_name, object) (liferaft_disk_quota_used_bytes / liferaft_disk_quota_bytes) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.object }} of cluster {{ $labels.cluster_name }} uses more than 80 % of its disk quota."
          runbook: docs/guides/operations/troubleshooting.md#a-quota-is-full

      - alert: LiferaftDeadLetters
        expr: max by (cluster_name, queue) (liferaft_queue_jobs{state="dead"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The queue {{ $labels.queue }} of cluster {{ $labels.cluster_name }} has dead letters, which stay until you retry or drop them."
          runbook: docs/guides/operations/troubleshooting.md#jobs-fail-or-a-schedule-is-overdue

      - alert: LiferaftScheduleOverdue
        expr: min by (cluster_name) (liferaft_schedules_overdue) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A schedule of cluster {{ $labels.cluster_name }} is overdue."
          runbook: docs/guides/operations/troubleshooting.md#jobs-fail-or-a-schedule-is-overdue

      - alert: LiferaftActorDeadLetters
        expr: max by (cluster_name, class) (liferaft_actor_dead_letters) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The class {{ $labels.class }} of cluster {{ $labels.cluster_name }} has dead letters."
          runbook: docs/guides/operations/troubleshooting.md#actors-have-dead-letters

      # A node that is cut off sees its last mail grow old, so the rules for durations use `min`.
      - alert: LiferaftActorWithoutWorker
        expr: >-
          min by (cluster_name, class) (liferaft_actor_waiting_seconds) > 0
          and min by (cluster_name, class) (liferaft_actor_workers) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "No worker runs the class {{ $labels.class }} of cluster {{ $labels.cluster_name }}, and its mail waits."
          runbook: docs/guides/operations/troubleshooting.md#mail-of-actors-waits

      - alert: LiferaftActorMailWaits
        expr: >-
          min by (cluster_name, class) (liferaft_actor_waiting_seconds) > 60
          and min by (cluster_name, class) (liferaft_actor_workers) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Mail for the class {{ $labels.class }} of cluster {{ $labels.cluster_name }} waits for more than a minute."
          runbook: docs/guides/operations/troubleshooting.md#mail-of-actors-waits

      - alert: LiferaftActorMethodStuck
        expr: min by (cluster_name, class) (liferaft_actor_running_seconds) > 600
        labels: { severity: warning }
        annotations:
          summary: "A method of the class {{ $labels.class }} of cluster {{ $labels.cluster_name }} has run for more than 10 minutes."
          runbook: docs/guides/operations/troubleshooting.md#a-method-of-an-actor-is-stuck

      # One crash meets the condition for only 10 minutes. `increase` would count all crashes again
      # when a restarted node begins at its snapshot.
      - alert: LiferaftActorWorkersCrash
        expr: >-
          max by (cluster_name, class) (liferaft_actor_crashed_turns)
          > max by (cluster_name, class) (liferaft_actor_crashed_turns offset 10m)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The workers of the class {{ $labels.class }} of cluster {{ $labels.cluster_name }} keep crashing or losing their leases."
          runbook: docs/guides/operations/troubleshooting.md#workers-of-actors-crash
