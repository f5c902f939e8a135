# Unit tests of the alerts for nodes with an autoscaler, for promtool.
rule_files: [../files/autoscaling-alerts.yaml]
evaluation_interval: 5m
tests:
  - name: a calm moment restarts the wait, and other releases do not count
    interval: 5m
    input_series:
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="a"}', values: 1x50 0.2 1x50}
      - {series: 'berth_node_pressure{namespace="other", service="berth-nodes", pod="x"}', values: 9x100}
    promql_expr_test:
      - {expr: 'count(count_over_time(ALERTS{alertstate="firing"}[8h]))', eval_time: 8h}

  - name: twelve nodes are reported after an hour, and their pressure after six
    interval: 5m
    input_series:
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="a"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="b"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="c"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="d"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="e"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="f"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="g"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="h"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="i"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="j"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="k"}', values: 1x80}
      - {series: 'berth_node_pressure{namespace="default", service="berth-nodes", pod="l"}', values: 1x80}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples: [{labels: '{alertname="BerthNodesAtMaximum"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 365m
        exp_samples: [{labels: '{alertname="BerthNodesAtMaximum"}', value: 1}, {labels: '{alertname="BerthPressureStays"}', value: 1}]
