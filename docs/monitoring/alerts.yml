# Alerts for Prometheus: name this file under `rule_files`. The job that scrapes the nodes is called `quorate`.
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The node has stopped or cannot be reached. On its machine, `quorate doctor` says which."

      - alert: QuorateNoMajority
        expr: quorate_cluster_voters_reached * 2 <= quorate_cluster_voters
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reaches no majority of its cluster"
          description: "Locks, leaders and the registry stand still there. `quorate cluster status` names who is missing."

      - alert: QuorateNoLeader
        expr: quorate_cluster_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows of no leader"
          description: "`quorate cluster status` shows how the voters stand."

      - alert: QuorateCheckFailed
        expr: quorate_check_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the check `{{ $labels.reason }}` fails"
          description: "`quorate doctor` on that machine says what is wrong and what helps."

      - alert: QuorateWritesRefused
        expr: quorate_writes_refused == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses every write to the store `{{ $labels.store }}`"
          description: "`quorate doctor` on that machine names the cause and the remedy."

      - alert: QuorateCheckWarns
        expr: quorate_check_warning == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the check `{{ $labels.reason }}` warns"
          description: "The node still works. `quorate doctor` on that machine says what is at risk."

      - alert: QuoratePeerAway
        expr: count by (peer) (quorate_peer_connected == 0) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Several nodes miss {{ $labels.peer }}"
          description: "If it is gone for good, `quorate remove` takes it out of the mesh."

      - alert: QuorateConflicts
        expr: quorate_conflicts > 0
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "{{ $value }} keys have several values at {{ $labels.instance }}"
          description: "Nothing is lost. The node's page lists them, and one click chooses."

      - alert: QuorateDiskFillsUp
        # A trend of some minutes says nothing of a day.
        expr: quorate_disk_free_bytes < 1e9 or (predict_linear(quorate_disk_free_bytes[6h], 86400) < 0 and quorate_disk_free_bytes offset 3h)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full soon"
          description: "A node whose disk is full stops. Free some room, or forget history with `quorate store prune`."

      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(quorate_disk_sync_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} takes long to sync"
          description: "One sync in a hundred takes more than {{ $value | humanizeDuration }}. Writes to the cluster wait for it."

      - alert: QuorateHttpErrors
        expr: sum by (instance, route) (rate(quorate_http_failures_total{reason=~"5.."}[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} fails to answer `{{ $labels.route }}`"
          description: "Its log says why; `/readyz?verbose` says whether it should be asked at all."
