# Alerts for nodes with an autoscaler, for a release "berth" in the namespace "default". The chart adds them to those of alerts.yaml, with
# its own maximum in place of vector(12).
groups:
  - name: berth-autoscaling
    rules:
      - alert: BerthNodesAtMaximum
        expr: count(berth_node_pressure{namespace="default", service="berth-nodes"}) >= vector(12)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The autoscaler can add no more nodes.
          description: There have been {{ $value }} nodes for an hour, as many as nodes.autoscaling.maxReplicas allows.
          runbook: >-
            Run `kubectl describe hpa`. If processor time or disk use is above its target, raise maxReplicas. If a metric is unknown, repair the metrics
            adapter: no node is removed without it.
      - alert: BerthPressureStays
        expr: avg(berth_node_pressure{namespace="default", service="berth-nodes"}) >= 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: The cluster has not been able to spare a node for 6 hours.
          description: The nodes' mean pressure is {{ $value | humanize }}, so the autoscaler removes none.
          runbook: >-
            At exactly 1, the cluster is not calm: run `berth status`, which says what it waits for. Above 1, the data fills more than 70 % of the
            nodes' room, and the autoscaler adds nodes from 1.1 on. Raise minReplicas, or give the nodes larger disks.
