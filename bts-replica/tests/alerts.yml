# Tests of the alert rules, for `promtool test rules`. Each case lists all alerts that fire.
rule_files: [../deploy/alerts.yml]
tests:
  - name: a replica is down, and a restart raises no alert
    interval: 1m
    input_series:
      - { series: 'up{job="bts", instance="a"}', values: 0x10 }
      - { series: 'up{job="bts", instance="b"}', values: 1x8 0 0 }
      - { series: 'up{job="other", instance="c"}', values: 0x10 }
      - { series: 'bts_peer_connected{job="bts", instance="b", peer="a"}', values: 0x10 }
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="BtsReplicaDown", instance="a"}', value: 1 }
          - { labels: '{alertname="BtsPeerUnreachable", instance="b", peer="a"}', value: 1 }

  - name: states
    interval: 1m
    input_series:
      - { series: 'bts_state{job="bts", instance="a", state="no_quorum"}', values: 1x20 }
      - { series: 'bts_state{job="bts", instance="b", state="changing"}', values: 1x20 }
      - { series: 'bts_state{job="bts", instance="c", state="stuck"}', values: 1x20 }
      - { series: 'bts_state{job="bts", instance="d", state="disk_reserve"}', values: 1x20 }
      - { series: 'bts_state{job="bts", instance="e", state="no_quorum"}', values: 0x20 }
      - { series: 'bts_state{job="bts", instance="f", state="damaged"}', values: 0x19 1 }
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="BtsNoQuorum", instance="a"}', value: 1 }
          - { labels: '{alertname="BtsChangeStalled", instance="b"}', value: 1 }
          - { labels: '{alertname="BtsReplicaBroken", instance="c"}', value: 1 }
          - { labels: '{alertname="BtsDiskFull", instance="d"}', value: 1 }
          - { labels: '{alertname="BtsDataDamaged", instance="f"}', value: 1 }

  - name: a replica on standby need not be ready
    interval: 1m
    input_series:
      - { series: 'bts_ready{job="bts", instance="a"}', values: 0x20 }
      - { series: 'bts_state{job="bts", instance="a", state="standby"}', values: 0x20 }
      - { series: 'bts_ready{job="bts", instance="b"}', values: 0x20 }
      - { series: 'bts_state{job="bts", instance="b", state="standby"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="BtsReplicaNotReady", instance="a"}', value: 1 }

  - name: a liar can neither accuse a peer nor hide by reporting another f
    interval: 1m
    input_series:
      - { series: 'bts_tolerated_faults{job="bts", instance="a"}', values: 1x1 }
      - { series: 'bts_tolerated_faults{job="bts", instance="b"}', values: 1x1 }
      - { series: 'bts_tolerated_faults{job="bts", instance="c"}', values: 1x1 }
      - { series: 'bts_tolerated_faults{job="bts", instance="d"}', values: 9x1 }
      - { series: 'bts_peer_faults_total{job="bts", instance="a", peer="d"}', values: 1x1 }
      - { series: 'bts_peer_faults_total{job="bts", instance="b", peer="d"}', values: 3x1 }
      - { series: 'bts_peer_faults_total{job="bts", instance="d", peer="a"}', values: 7x1 }
      - { series: 'bts_peer_faults_total{job="bts", instance="b", peer="a"}', values: 0x1 }
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="BtsFaultyReplica", peer="d"}', value: 1 }

  - name: disks
    interval: 1m
    input_series:
      - { series: 'bts_wal_sync_duration_seconds_bucket{job="bts", instance="c", le="0.256"}', values: 0x60 }
      - { series: 'bts_wal_sync_duration_seconds_bucket{job="bts", instance="c", le="1.024"}', values: 0+9x60 }
      - { series: 'bts_wal_sync_duration_seconds_bucket{job="bts", instance="c", le="+Inf"}', values: 0+9x60 }
      - { series: 'bts_wal_sync_duration_seconds_bucket{job="bts", instance="d", le="0.256"}', values: 0+9x60 }
      - { series: 'bts_wal_sync_duration_seconds_bucket{job="bts", instance="d", le="+Inf"}', values: 0+9x60 }
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="BtsDiskSlow", instance="c"}', value: 1 }

  - name: files are lost or not repaired, and a repair that gets on raises no alert
    interval: 1m
    input_series:
      - { series: 'bts_files{job="bts", instance="a", state="lost"}', values: 2x12 }
      - { series: 'bts_files{job="bts", instance="b", state="lost"}', values: 0x12 }
      - { series: 'bts_file_bytes{job="bts", instance="b", state="lacking"}', values: 9000x12 }
      - { series: 'bts_file_bytes{job="bts", instance="c", state="lacking"}', values: 9000-100x12 }
      - { series: 'bts_file_bytes{job="bts", instance="d", state="lacking"}', values: 0x12 }
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="BtsFilesLost", instance="a"}', value: 1 }
          - { labels: '{alertname="BtsFileRepairStalled", instance="b"}', value: 1 }

  - name: slow trends
    interval: 1m
    input_series:
      - { series: 'bts_refused_requests_total{job="bts", instance="a"}', values: 0+100x300 }
      - { series: 'bts_refused_requests_total{job="bts", instance="b"}', values: 0+1x300 }
      - { series: 'bts_kept_decisions{job="bts", instance="a"}', values: 0+1000x300 }
      - { series: 'bts_kept_decisions{job="bts", instance="b"}', values: 900000x300 }
      - { series: 'bts_warning{job="bts", instance="a", warning="certificate"}', values: 1x300 }
      - { series: 'bts_warning{job="bts", instance="b", warning="certificate"}', values: 0x300 }
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 300m
        exp_samples:
          - { labels: '{alertname="BtsRequestsRefused", instance="a"}', value: 1 }
          - { labels: '{alertname="BtsDecisionsPileUp", instance="a"}', value: 1 }
          - { labels: '{alertname="BtsWarning", instance="a"}', value: 1 }
