# Unit tests of the alerts: `promtool test rules tests/interop/deployment/alerts.test.yml`.
rule_files: [../../../docs/monitoring/alerts.yml]
tests:
  - name: a healthy application, a short failover and a standby zone of the same name raise nothing
    interval: 1m
    input_series:
      - { series: 'quorate_app_instances_wanted{instance="a",app="shop"}', values: 1x40 }
      - { series: 'quorate_app_instances_ready{instance="a",app="shop"}', values: 1x38 0 1 }
      - { series: 'quorate_app_instances_wanted{instance="standby",app="shop"}', values: 0x40 }
      - { series: 'quorate_app_instances_ready{instance="standby",app="shop"}', values: 0x40 }
      - { series: 'quorate_app_restarts_total{instance="a",app="shop"}', values: 9x35 10x5 }
      - { series: 'quorate_app_last_failover_time_seconds{instance="a",app="shop"}', values: 60x40 }
      - { series: 'quorate_database_replicas_in_sync{instance="a",app="shop"}', values: 2x40 }
      - { series: 'quorate_database_replicas_required{instance="a",app="shop"}', values: 2x40 }
      - { series: 'quorate_database_replica_lag_transactions{instance="a",app="shop"}', values: 0x38 7 7 }
      - { series: 'quorate_zone_lag_seconds{instance="standby",app="shop"}', values: 5x40 }
      - { series: 'quorate_zone_replicas{instance="standby",app="shop"}', values: 2x40 }
      - { series: 'quorate_app_metrics_withheld{instance="a"}', values: 0x40 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 39m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 40m, exp_samples: [] }

  - name: each fault raises one alert, however many members report it
    interval: 1m
    input_series:
      - { series: 'quorate_app_instances_wanted{instance="a",app="shop"}', values: 1x40 }
      - { series: 'quorate_app_instances_ready{instance="a",app="shop"}', values: 0x40 }
      - { series: 'quorate_app_instances_wanted{instance="b",app="shop"}', values: 1x40 }
      - { series: 'quorate_app_instances_ready{instance="b",app="shop"}', values: 0x40 }
      - { series: 'quorate_app_instances_wanted{instance="a",app="pool"}', values: 3x40 }
      - { series: 'quorate_app_instances_ready{instance="a",app="pool"}', values: 2x40 }
      - { series: 'quorate_app_restarts_total{instance="a",app="shop"}', values: 0x35 5x5 }
      - { series: 'quorate_app_last_failover_time_seconds{instance="a",app="shop"}', values: 2300x40 }
      - { series: 'quorate_database_replicas_in_sync{instance="a",app="shop"}', values: 1x40 }
      - { series: 'quorate_database_replicas_required{instance="a",app="shop"}', values: 2x40 }
      - { series: 'quorate_database_replica_lag_transactions{instance="a",app="shop"}', values: 0+10x40 }
      - { series: 'quorate_zone_lag_seconds{instance="standby",app="shop"}', values: 0+60x40 }
      - { series: 'quorate_zone_replicas{instance="standby",app="mail"}', values: 0x40 }
      - { series: 'quorate_app_warnings{instance="a",app="mail"}', values: 1x40 }
      - { series: 'quorate_app_metrics_withheld{instance="c"}', values: 1x40 }
    promql_expr_test:
      - expr: count by (alertname, app) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="QuorateAppDown",app="shop"}', value: 1 }
          - { labels: '{alertname="QuorateAppDegraded",app="pool"}', value: 1 }
          - { labels: '{alertname="QuorateAppRestartLoop",app="shop"}', value: 1 }
          - { labels: '{alertname="QuorateAppFailedOver",app="shop"}', value: 1 }
          - { labels: '{alertname="QuorateTooFewReplicas",app="shop"}', value: 1 }
          - { labels: '{alertname="QuorateReplicationLag",app="shop"}', value: 1 }
          - { labels: '{alertname="QuorateStandbyZoneBehind",app="shop"}', value: 1 }
          - { labels: '{alertname="QuorateStandbyZoneEmpty",app="mail"}', value: 1 }
          - { labels: '{alertname="QuorateAppMetricsWithheld"}', value: 1 }
          - { labels: '{alertname="QuorateAppWarning",app="mail"}', value: 1 }

  - name: elections, services, rollouts and mirrors
    interval: 1m
    input_series:
      - { series: 'quorate_cluster_epoch{instance="a"}', values: 1x20 2+1x20 }
      - { series: 'quorate_service_instances{instance="a",state="passing"}', values: 3x40 }
      - { series: 'quorate_service_instances{instance="a",state="critical"}', values: 0x20 1x20 }
      - { series: 'quorate_rollout_proposals_halted{instance="a"}', values: 0x20 1x20 }
      - { series: 'quorate_rollout_conflicts{instance="a"}', values: 0x20 1x20 }
      - { series: 'quorate_mirror_leased_bytes{instance="m"}', values: 70x20 80x20 }
      - { series: 'quorate_mirrored_quota_bytes{instance="m"}', values: 100x40 }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 20m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="QuorateFrequentElections"}', value: 1 }
          - { labels: '{alertname="QuorateServiceCritical"}', value: 1 }
          - { labels: '{alertname="QuorateRolloutHalted"}', value: 1 }
          - { labels: '{alertname="QuorateRolloutConflict"}', value: 1 }
          - { labels: '{alertname="QuorateMirrorNearlyFull"}', value: 1 }

  - name: heartbeats, verification, throttling and backups
    interval: 1m
    input_series:
      # One peer's restart, a changed address, a short burst and a refused request are normal.
      - { series: 'quorate_heartbeats_sent_total{instance="a"}', values: 0+120x200 }
      - { series: 'quorate_heartbeats_missed_total{instance="a"}', values: 0x9 7x50 20+20x140 }
      - { series: 'quorate_verification_failures_total{instance="a",reason="peer_identity"}', values: 0+1x200 }
      - { series: 'quorate_verification_failures_total{instance="a",reason="blob_hash"}', values: 0x180 1x20 }
      - { series: 'quorate_upload_throttled_seconds_total{instance="a"}', values: 0+60x10 600x49 660+60x140 }
      - { series: 'quorate_http_throttled_total{instance="a"}', values: 0x9 1x50 61+60x140 }
      - { series: 'quorate_mirror_reserved_bytes{instance="m"}', values: 90x60 100x140 }
      - { series: 'quorate_mirrored_quota_bytes{instance="m"}', values: 100x200 }
      - { series: 'quorate_backup_interval_seconds{instance="a"}', values: 1800x200 }
      - { series: 'quorate_backup_last_success_time_seconds{instance="a"}', values: 0x29 1800x170 }
      # A node without a schedule.
      - { series: 'quorate_backup_last_success_time_seconds{instance="b"}', values: 0x200 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: [] }
      - { expr: 'ALERTS', eval_time: 60m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 200m
        exp_samples:
          - { labels: '{alertname="QuorateMirrorFullyReserved"}', value: 1 }
          - { labels: '{alertname="QuorateHeartbeatsMissed"}', value: 1 }
          - { labels: '{alertname="QuorateVerificationFailed"}', value: 1 }
          - { labels: '{alertname="QuorateUploadSaturated"}', value: 1 }
          - { labels: '{alertname="QuorateClientsThrottled"}', value: 1 }
          - { labels: '{alertname="QuorateBackupOverdue"}', value: 1 }
