# For a Prometheus that sees only some nodes of a cluster. With cluster.extraSeeds, the chart uses these in place of the two alerts of the
# same names in alerts.yaml, which add up the metrics of all nodes.
groups:
  - name: berth-partial
    rules:
      - alert: BerthShardsWithoutOwner
        expr: |
          max(berth_gateway_findings{namespace="default", service="berth-admin", code=~"no-cluster|quorum-lost|no-owner"}) > 0
            or (max(berth_node_ownerless_shards{namespace="default", service="berth-nodes"}) > 0
              unless on () berth_gateway_findings{namespace="default", service="berth-admin", code="restoring"} > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Some entities cannot be read or written from here.
          description: For a minute, a gateway or a node has known no owner of some shards. Requests to them are answered with 503.
          runbook: >-
            Run `berth status` here and in another region. If the others serve, this region is cut off: send its clients elsewhere, and do not run
            `berth recover`. Otherwise the status names the shards and what they wait for.
      - alert: BerthCopiesMissing
        expr: sum(berth_node_degraded_shards{namespace="default", service="berth-nodes"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Some shards have fewer copies than they should.
          description: "{{ $value }} shards that are owned here have lacked a copy for 15 minutes. Another loss could make data unavailable."
          runbook: >-
            Run `berth status`, which shows the missing nodes of all regions, and moves with their progress. Bring the nodes back, or start new ones.
