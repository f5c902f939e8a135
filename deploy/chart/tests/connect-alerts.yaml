# Unit tests of files/connect-alerts.yaml, for promtool.
rule_files: [../files/connect-alerts.yaml]
evaluation_interval: 1m
tests:
  - name: working flows raise nothing
    interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="berth-connect", pod="a"}', values: 1x40}
      - {series: 'up{namespace="default", service="berth-connect", pod="b"}', values: 0x40}
      - {series: 'berth_connect_partitions_stopped{namespace="default", service="berth-connect", pod="a", flow="f"}', values: 0x40}
      - {series: 'berth_connect_lag_seconds{namespace="default", service="berth-connect", pod="a", flow="f"}', values: 2x20 400x3 2x20}
      - {series: 'berth_connect_dead_letters_total{namespace="default", service="berth-connect", pod="a", flow="f"}', values: 0x40}
      - {series: 'berth_connect_partitions_stopped{namespace="other", service="berth-connect", pod="x", flow="f"}', values: 9x40}
    promql_expr_test:
      - {expr: 'count(count_over_time(ALERTS{alertstate="firing"}[40m]))', eval_time: 40m}

  - name: each alert names only the flow that has the trouble
    interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="berth-connect", pod="a"}', values: 1x40}
      - {series: 'berth_connect_partitions_stopped{namespace="default", service="berth-connect", pod="a", flow="stops"}', values: 1x40}
      - {series: 'berth_connect_partitions_stopped{namespace="default", service="berth-connect", pod="a", flow="lags"}', values: 0x40}
      - {series: 'berth_connect_lag_seconds{namespace="default", service="berth-connect", pod="a", flow="lags"}', values: 0+60x40}
      - {series: 'berth_connect_lag_seconds{namespace="default", service="berth-connect", pod="b", flow="lags"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname, flow) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="BerthFlowStopped", flow="stops"}', value: 1}
          - {labels: '{alertname="BerthFlowLags", flow="lags"}', value: 1}

  - name: one dead letter is reported for a while, also if it precedes the first scrape
    interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="berth-connect", pod="a"}', values: 1x60}
      - {series: 'berth_connect_dead_letters_total{namespace="default", service="berth-connect", pod="a", flow="old"}', values: 0x20 1x40}
      - {series: 'berth_connect_dead_letters_total{namespace="default", service="berth-connect", pod="b", flow="new"}', values: _x20 1x40}
    promql_expr_test:
      - expr: count by (alertname, flow) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="BerthFlowHasDeadLetters", flow="old"}', value: 1}
          - {labels: '{alertname="BerthFlowHasDeadLetters", flow="new"}', value: 1}
      - {expr: count(ALERTS), eval_time: 45m}

  - name: losses are reported, and refusals once they are the majority
    interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="berth-connect", pod="a"}', values: 1x40}
      - {series: 'berth_connect_source_losses_total{namespace="default", service="berth-connect", pod="a", flow="loses"}', values: 0x20 1x20}
      - {series: 'berth_connect_source_losses_total{namespace="default", service="berth-connect", pod="a", flow="works"}', values: 0x40}
      - {series: 'berth_connect_sink_losses_total{namespace="default", service="berth-connect", pod="a", flow="emptied"}', values: 0x20 1x20}
      - {series: 'berth_connect_refusals_total{namespace="default", service="berth-connect", pod="a", flow="refuses"}', values: 0+1x40}
      - {series: 'berth_connect_records_read_total{namespace="default", service="berth-connect", pod="a", flow="refuses"}', values: 0x40}
      - {series: 'berth_connect_refusals_total{namespace="default", service="berth-connect", pod="a", flow="works"}', values: 0+1x40}
      - {series: 'berth_connect_records_read_total{namespace="default", service="berth-connect", pod="a", flow="works"}', values: 0+9x40}
    promql_expr_test:
      - expr: count by (alertname, flow) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="BerthFlowLosesRecords", flow="loses"}', value: 1}
          - {labels: '{alertname="BerthFlowRefusesWebhooks", flow="refuses"}', value: 1}
          - {labels: '{alertname="BerthSinkLosesRecords", flow="emptied"}', value: 1}

  - name: pods that are all gone are reported
    interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="berth-connect", pod="a"}', values: 1x10 stale}
    promql_expr_test:
      - {expr: count(ALERTS), eval_time: 10m}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples: [{labels: '{alertname="BerthConnectMissing"}', value: 1}]
