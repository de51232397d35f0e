# Alerts for Prometheus: list this file under `rule_files`. The job that scrapes the nodes is called `quorate`.
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "The node has stopped or cannot be reached. On its machine, `quorate doctor` shows whether it is running."

      - alert: QuorateNoMajority
        expr: quorate_cluster_voters_reached * 2 <= quorate_cluster_voters
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has lost quorum"
          description: "Locks and the registry are unavailable on this node. `quorate cluster status` lists the unreachable voters."

      - alert: QuorateNoLeader
        expr: quorate_cluster_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no cluster leader"
          description: "`quorate cluster status` shows the state of each voter."

      - alert: QuorateCheckFailed
        expr: quorate_check_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the check `{{ $labels.reason }}` fails"
          description: "`quorate doctor` on that machine shows the cause and the fix."

      - alert: QuorateWritesRefused
        expr: quorate_writes_refused == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses every write to the store `{{ $labels.store }}`"
          description: "`quorate doctor` on that machine shows the cause and the fix."

      - alert: QuorateCheckWarns
        expr: quorate_check_warning == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the check `{{ $labels.reason }}` warns"
          description: "The node still works. `quorate doctor` on that machine says what is at risk."

      - alert: QuorateDamageFound
        expr: increase(quorate_damage_found_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged files"
          description: "`quorate doctor` on that machine shows whether they are repaired. If it happens again, replace the disk."

      - alert: QuorateScrubOverdue
        expr: >-
          time() - (quorate_scrub_last_success_time_seconds > 0) > 7 * quorate_scrub_interval_seconds
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has completed no scrub for seven intervals of its schedule"
          description: "Raise `scrub_rate` or `scrub_every`, or run `quorate scrub`."

      - alert: QuoratePeerAway
        expr: count by (peer) (quorate_peer_connected == 0) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is unreachable from several nodes"
          description: "If it is permanently lost, remove it from the mesh with `quorate remove`."

      - alert: QuorateConflicts
        expr: quorate_conflicts > 0
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "{{ $value }} keys have conflicting writes on {{ $labels.instance }}"
          description: "No data is lost. Resolve the conflicts in the status view of the node's console."

      - alert: QuorateDiskFillsUp
        # Extrapolate only from at least three hours of data.
        expr: quorate_disk_free_bytes < 1e9 or (predict_linear(quorate_disk_free_bytes[6h], 86400) < 0 and quorate_disk_free_bytes offset 3h)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full"
          description: "A node whose disk is full refuses new data, and stops once its reserve is used up. Free space, or prune history with `quorate store prune`."

      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(quorate_disk_sync_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has high fsync latency"
          description: "The p99 fsync latency is {{ $value | humanizeDuration }}, which delays writes to the cluster."

      - alert: QuorateHttpErrors
        expr: sum by (instance, route) (rate(quorate_http_failures_total{reason=~"5.."}[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} returns server errors for `{{ $labels.route }}`"
          description: "Its log has the cause. `/readyz?verbose` shows whether the node is ready."

  # Every member exports these metrics for the whole cluster, so the rules merge the members' series. If one job scrapes
  # several clusters, give each a label and add it to the `by` clauses.
  - name: quorate-applications
    rules:
      - alert: QuorateAppDown
        expr: max by (job, app) (quorate_app_instances_wanted > 0 and quorate_app_instances_ready == 0)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No instance of `{{ $labels.app }}` is ready"
          description: "`quorate app status {{ $labels.app }}` shows the cause and the fix."

      - alert: QuorateAppDegraded
        expr: max by (job, app) (quorate_app_instances_ready > 0 < quorate_app_instances_wanted)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Only {{ $value }} instances of `{{ $labels.app }}` are ready"
          description: "`quorate app status {{ $labels.app }}` shows the cause and the fix."

      - alert: QuorateAppRestartLoop
        expr: max by (job, app) (increase(quorate_app_restarts_total[15m])) > 4
        labels: { severity: warning }
        annotations:
          summary: "`{{ $labels.app }}` keeps failing and being restarted"
          description: "`quorate app logs {{ $labels.app }}` shows its output."

      - alert: QuorateAppWarning
        expr: max by (job, app) (quorate_app_warnings) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "`{{ $labels.app }}` has a warning, such as failing snapshots, a refused move or a rollback"
          description: "`quorate app status {{ $labels.app }}` shows it."

      - alert: QuorateAppFailedOver
        expr: time() - max by (job, app) (quorate_app_last_failover_time_seconds) < 600
        labels: { severity: info }
        annotations:
          summary: "`{{ $labels.app }}` has failed over"
          description: "`quorate app status {{ $labels.app }}` shows from where, and how long it took."

      - alert: QuorateTooFewReplicas
        expr: min by (job, app, database) (quorate_database_replicas_in_sync < quorate_database_replicas_required)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The database `{{ $labels.database }}` of `{{ $labels.app }}` has too few in-sync replicas"
          description: "Commits are blocked until another replica is in sync. `quorate app status {{ $labels.app }}` shows each replica."

      - alert: QuorateReplicationLag
        expr: max by (job, app, database, node) (quorate_database_replica_lag_transactions) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A replica of the database `{{ $labels.database }}` of `{{ $labels.app }}` is {{ $value }} transactions behind"
          description: "The node {{ $labels.node }} cannot take over until it has caught up. `quorate app status {{ $labels.app }}` shows the cause."

      - alert: QuorateStandbyZoneBehind
        expr: max by (job, app) (quorate_zone_lag_seconds) > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The standby zone of `{{ $labels.app }}` is {{ $value | humanizeDuration }} behind"
          description: "A failover to it would lose the newer commits. `quorate zone status {{ $labels.app }}` in that zone shows the cause."

      - alert: QuorateStandbyZoneEmpty
        expr: max by (job, app) (quorate_zone_replicas == 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The standby zone of `{{ $labels.app }}` has no complete replica"
          description: "It cannot be promoted. `quorate zone status {{ $labels.app }}` in that zone shows the progress."

      - alert: QuorateAppMetricsWithheld
        expr: count by (job) (quorate_app_metrics_withheld == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Applications are not monitored, because Prometheus has no valid token"
          description: "Create one with `quorate token create prometheus --read-only`, and set it as `authorization.credentials` of the job."

  - name: quorate-subsystems
    rules:
      - alert: QuorateFrequentElections
        expr: max by (job) (changes(quorate_cluster_epoch[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "The cluster has had {{ $value }} leader elections in 15 minutes"
          description: "Look for a slow disk or a lossy link. `quorate audit --action elect` lists the elections."

      - alert: QuorateServiceCritical
        expr: max by (job) (quorate_service_instances{state="critical"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} service instances are critical"
          description: "`quorate service list` shows which."

      - alert: QuorateRolloutHalted
        expr: max by (job) (quorate_rollout_proposals_halted) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A release was halted, because too many nodes failed to run it"
          description: "`quorate rollout status` shows the release and the nodes' reports."

      - alert: QuorateRolloutConflict
        expr: max by (job) (quorate_rollout_conflicts) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Maintainers have signed different releases with the same version"
          description: "`quorate rollout status` shows who signed which."

      - alert: QuorateMirrorNearlyFull
        # Stores without a lease are evicted as needed, and a store stops growing an eighth below its limit.
        expr: quorate_mirror_leased_bytes > 0.75 * quorate_mirrored_quota_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Leased stores fill over 75% of the quota of the mirror {{ $labels.instance }}"
          description: "Raise `mirror_quota`, or delete stores with `quorate mirror delete`."

      - alert: QuorateMirrorFullyReserved
        expr: quorate_mirror_reserved_bytes > 0.9 * quorate_mirrored_quota_bytes
        for: 10m
        labels: { severity: info }
        annotations:
          summary: "The mirror {{ $labels.instance }} has reserved over 90% of its quota for owners"
          description: "It refuses new owners whose quota does not fit. Raise `mirror_quota`."

      - alert: QuorateHeartbeatsMissed
        expr: rate(quorate_heartbeats_missed_total[5m]) / rate(quorate_heartbeats_sent_total[5m]) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the heartbeats of {{ $labels.instance }} get no reply"
          description: "A peer stalls, or a link loses packets. The node's log names the peers that are not responding."

      - alert: QuorateVerificationFailed
        # `peer_identity` is harmless when an address has passed to another node.
        expr: increase(quorate_verification_failures_total{reason!="peer_identity"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has rejected data of the store `{{ $labels.store }}`: {{ $labels.reason }}"
          description: "A disk is damaged, or a peer sends forged data. See the node's log, `quorate doctor` and `quorate peers`."

      - alert: QuorateUploadSaturated
        expr: rate(quorate_upload_throttled_seconds_total[5m]) > 0.8
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is constantly at its upload limit"
          description: "Its peers fall behind. `quorate peers` shows the traffic. Raise `upload`, or write less."

      - alert: QuorateClientsThrottled
        expr: rate(quorate_http_throttled_total[5m]) > 0.1
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} refuses requests that exceed a token's rate limit"
          description: "`quorate token list` shows the limits. Slow the client down, or give it a token with a higher `--rate`."

      - alert: QuorateBackupOverdue
        expr: time() - quorate_backup_last_success_time_seconds > 2 * quorate_backup_interval_seconds
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has completed no backup for two intervals of its schedule"
          description: "`quorate doctor` on that machine shows the last error."
