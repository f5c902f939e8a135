# Values for the Helm chart of prometheus-adapter. They serve the nodes' metrics to their autoscaler, for all releases of Berth. If you
# already have custom rules, add this one to their list. The labels are those that the Prometheus operator sets.
rules:
  default: false
  custom:
    - seriesQuery: '{__name__=~"berth_node_(pressure|data_bytes)",namespace!="",pod!=""}'
      resources:
        overrides:
          namespace: {resource: namespace}
          pod: {resource: pod}
      metricsQuery: max by (<<.GroupBy>>) (<<.Series>>{<<.LabelMatchers>>})
