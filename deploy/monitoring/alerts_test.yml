# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 10s

tests:
  - name: an election raises no alert, and a lasting loss of the leader does
    interval: 10s
    input_series:
      - series: liferaft_has_leader{cluster_name="shop", node_id="n1"}
        values: 1 0 0 1x10 0x20
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 2m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="LiferaftNoLeader"}', value: 1 }]

  - name: one node that is down is a warning, and two of three are critical
    interval: 1m
    input_series:
      - { series: 'up{job="liferaft", instance="a"}', values: 1x20 }
      - { series: 'up{job="liferaft", instance="b"}', values: 1x10 0x10 }
      - { series: 'up{job="liferaft", instance="c"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (severity) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{severity="warning"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="LiferaftMajorityDown"}', value: 1 }]

  - name: a cluster whose nodes are all gone is critical, whatever the name of its job
    interval: 1m
    input_series:
      - { series: 'liferaft_has_leader{cluster_name="shop", node_id="n1"}', values: 1x2 stale }
      - { series: 'liferaft_has_leader{cluster_name="shop", node_id="n2"}', values: 1x10 stale }
      - { series: 'liferaft_has_leader{cluster_name="mail", node_id="n1"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: [] }
      - expr: count by (alertname, cluster_name) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="LiferaftClusterGone", cluster_name="shop"}', value: 1 }]

  - name: the network is slow only if round trips take as long as the alert says
    interval: 1m
    input_series:
      - { series: 'liferaft_peer_round_trip_seconds_bucket{node_id="n1", le="0.1"}', values: 0+90x20 }
      - { series: 'liferaft_peer_round_trip_seconds_bucket{node_id="n1", le="0.25"}', values: 0+100x20 }
      - { series: 'liferaft_peer_round_trip_seconds_bucket{node_id="n1", le="+Inf"}', values: 0+100x20 }
      - { series: 'liferaft_peer_round_trip_seconds_bucket{node_id="n2", le="0.25"}', values: 0+90x20 }
      - { series: 'liferaft_peer_round_trip_seconds_bucket{node_id="n2", le="0.5"}', values: 0+100x20 }
      - { series: 'liferaft_peer_round_trip_seconds_bucket{node_id="n2", le="+Inf"}', values: 0+100x20 }
    promql_expr_test:
      - expr: count by (alertname, node_id) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: '{alertname="LiferaftSlowNetwork", node_id="n2"}', value: 1 }]

  - name: a disk that fills raises an alert before it is full
    interval: 1m
    input_series:
      - series: liferaft_disk_free_bytes{cluster_name="shop", node_id="n1"}
        values: 10000000000-50000000x60
      - series: liferaft_disk_free_bytes{cluster_name="shop", node_id="n2"}
        values: 10000000000x60
    promql_expr_test:
      - expr: count by (alertname, node_id) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: [{ labels: '{alertname="LiferaftDiskFilling", node_id="n1"}', value: 1 }]

  - name: an old or missing backup raises an alert, and neither a restart nor a long interval does
    interval: 1m
    input_series:
      - { series: 'liferaft_backup_interval_seconds{node_id="regular"}', values: 3600x180 }
      - series: liferaft_backup_timestamp_seconds{node_id="regular"}
        values: 1x59 3600x29 stale _x4 3600x24 7200x60
      - { series: 'liferaft_backup_interval_seconds{node_id="daily"}', values: 86400x180 }
      - { series: 'liferaft_backup_timestamp_seconds{node_id="daily"}', values: 1x180 }
      - { series: 'liferaft_backup_interval_seconds{node_id="stopped"}', values: 3600x180 }
      - series: liferaft_backup_timestamp_seconds{node_id="stopped"}
        values: 1x89 stale _x4 1x85
      - { series: 'liferaft_backup_interval_seconds{node_id="never"}', values: 60x180 }
      - { series: 'liferaft_backup_timestamp_seconds{node_id="never"}', values: 0x180 }
      - { series: 'liferaft_backup_interval_seconds{node_id="unused"}', values: 60x180 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: [] }
      - expr: count by (node_id) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples: [{ labels: '{node_id="never"}', value: 1 }]
      - expr: count by (node_id) (ALERTS{alertstate="firing", alertname="LiferaftBackupTooOld"})
        eval_time: 170m
        exp_samples:
          - { labels: '{node_id="never"}', value: 1 }
          - { labels: '{node_id="stopped"}', value: 1 }

  - name: a quota that stays almost full raises one alert for all nodes, and a short peak none
    interval: 1m
    input_series:
      - { series: 'liferaft_quota_bytes{object="JobQueue", node_id="n1"}', values: 100x20 }
      - { series: 'liferaft_quota_bytes{object="JobQueue", node_id="n2"}', values: 100x20 }
      - { series: 'liferaft_quota_bytes{object="KeyValue", node_id="n1"}', values: 100x20 }
      - { series: 'liferaft_quota_used_bytes{object="JobQueue", node_id="n1"}', values: 0 99 99 0x5 90x12 }
      - { series: 'liferaft_quota_used_bytes{object="JobQueue", node_id="n2"}', values: 0 99 99 0x5 90x12 }
      - { series: 'liferaft_quota_used_bytes{object="KeyValue", node_id="n1"}', values: 70x20 }
      - { series: 'liferaft_disk_quota_bytes{object="ActorStore", node_id="n1"}', values: 100x20 }
      - { series: 'liferaft_disk_quota_used_bytes{object="ActorStore", node_id="n1"}', values: 0 99 99 0x5 90x12 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 2m, exp_samples: [] }
      - expr: count by (alertname, object) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="LiferaftQuotaAlmostFull", object="JobQueue"}', value: 1 }
          - { labels: '{alertname="LiferaftDiskQuotaAlmostFull", object="ActorStore"}', value: 1 }

  - name: dead letters and an overdue schedule raise alerts, and one node that is behind raises none
    interval: 1m
    input_series:
      - { series: 'liferaft_queue_jobs{queue="mail", state="dead", node_id="n1"}', values: 0x10 2x10 }
      - { series: 'liferaft_queue_jobs{queue="mail", state="ready", node_id="n1"}', values: 9x21 }
      - { series: 'liferaft_schedules_overdue{node_id="n1"}', values: 0x10 1x10 }
      - { series: 'liferaft_schedules_overdue{node_id="n2"}', values: 1x21 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="LiferaftDeadLetters"}', value: 1 }
          - { labels: '{alertname="LiferaftScheduleOverdue"}', value: 1 }

  - name: mail that waits raises the alert for its cause, and a short gap or an idle class none
    interval: 1m
    input_series:
      - { series: 'liferaft_actor_workers{class="Gone", node_id="n1"}', values: 1 0 1x5 0x15 }
      - { series: 'liferaft_actor_waiting_seconds{class="Gone", node_id="n1"}', values: 0 30 0x5 0+60x15 }
      - { series: 'liferaft_actor_workers{class="Idle", node_id="n1"}', values: 0x22 }
      - { series: 'liferaft_actor_waiting_seconds{class="Idle", node_id="n1"}', values: 0x22 }
      - { series: 'liferaft_actor_workers{class="Slow", node_id="n1"}', values: 2x22 }
      - { series: 'liferaft_actor_waiting_seconds{class="Slow", node_id="n1"}', values: 90x22 }
      - { series: 'liferaft_actor_workers{class="Well", node_id="n1"}', values: 2x22 }
      - { series: 'liferaft_actor_waiting_seconds{class="Well", node_id="n1"}', values: 1x22 }
      - { series: 'liferaft_actor_waiting_seconds{class="Well", node_id="behind"}', values: 0+60x22 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 90s, exp_samples: [] }
      - expr: count by (alertname, class) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="LiferaftActorWithoutWorker", class="Gone"}', value: 1 }
          - { labels: '{alertname="LiferaftActorMailWaits", class="Slow"}', value: 1 }

  - name: dead letters of actors and a stuck method raise alerts, and one node that is behind none
    interval: 1m
    input_series:
      - { series: 'liferaft_actor_dead_letters{class="Cart", node_id="n1"}', values: 0x10 1x10 }
      - { series: 'liferaft_actor_dead_letters{class="Cart", node_id="n2"}', values: 0x10 1x10 }
      - { series: 'liferaft_actor_running_seconds{class="Cart", node_id="n1"}', values: 0+60x20 }
      - { series: 'liferaft_actor_running_seconds{class="Well", node_id="n1"}', values: 1x20 }
      - { series: 'liferaft_actor_running_seconds{class="Well", node_id="behind"}', values: 0+60x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: [] }
      - expr: count by (alertname, class) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="LiferaftActorDeadLetters", class="Cart"}', value: 1 }
          - { labels: '{alertname="LiferaftActorMethodStuck", class="Cart"}', value: 1 }

  - name: repeated crashes of workers raise an alert, and one crash with many turns none
    interval: 1m
    input_series:
      - { series: 'liferaft_actor_crashed_turns{class="Once", node_id="n1"}', values: 0x10 64x30 }
      - { series: 'liferaft_actor_crashed_turns{class="Often", node_id="n1"}', values: 0x10 1x5 2x5 3x5 4x12 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 19m, exp_samples: [] }
      - expr: count by (alertname, class) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="LiferaftActorWorkersCrash", class="Often"}', value: 1 }

  - name: an invalid state raises an alert until it is repaired
    interval: 1m
    input_series:
      - { series: 'liferaft_state_invalid{node_id="n1"}', values: 0x4 1x10 0x5 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="LiferaftStateInvalid"}', value: 1 }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 18m, exp_samples: [] }
