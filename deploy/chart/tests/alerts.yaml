# Unit tests of files/alerts.yaml, for promtool. They cover thresholds and delays. loadtests/scenarios/alerts tries the
# alerts on real processes.
rule_files: [../files/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster raises nothing
    interval: 1m
    input_series:
      - {series: 'berth_node_cluster_shards{namespace="default", service="berth-nodes", pod="a"}', values: 64x40}
      - {series: 'berth_node_cluster_shards{namespace="default", service="berth-nodes", pod="b"}', values: 64x40}
      - {series: 'berth_node_owned_shards{namespace="default", service="berth-nodes", pod="a"}', values: 22x40}
      - {series: 'berth_node_owned_shards{namespace="default", service="berth-nodes", pod="b"}', values: 21x40}
      - {series: 'berth_node_owned_shards{namespace="default", service="berth-nodes", pod="c"}', values: 21x40}
      - {series: 'berth_node_hosted_shards{namespace="default", service="berth-nodes", pod="a"}', values: 64x40}
      - {series: 'berth_node_hosted_shards{namespace="default", service="berth-nodes", pod="b"}', values: 64x40}
      - {series: 'berth_node_hosted_shards{namespace="default", service="berth-nodes", pod="c"}', values: 64x40}
      - {series: 'berth_node_conflicting_shards{namespace="default", service="berth-nodes", pod="a"}', values: 0x40}
      - {series: 'berth_node_disk_free_bytes{namespace="default", service="berth-nodes", pod="a"}', values: 50000000000x40}
      - {series: 'berth_gateway_nodes_connected{namespace="default", service="berth-admin", pod="g"}', values: 3x40}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="ok"}', values: 0+60000x40}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="failed"}', values: 0+60x40}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="overloaded"}', values: 0+60x40}
      - {series: 'berth_gateway_served_seconds_bucket{namespace="default", service="berth-admin", sort="command", le="0.1"}', values: 0+1000x40}
      - {series: 'berth_gateway_served_seconds_bucket{namespace="default", service="berth-admin", sort="command", le="+Inf"}', values: 0+1000x40}
      - {series: 'berth_gateway_auth_refusals_total{namespace="default", service="berth-admin", port="public", reason="none"}', values: 0+6x40}
      - {series: 'berth_node_drain_blocked{namespace="default", service="berth-nodes", pod="a"}', values: 0x40}
      - {series: 'berth_gateway_cluster_replaced{namespace="default", service="berth-admin", pod="g", data="empty"}', values: 0x40}
      - {series: 'berth_gateway_cluster_replaced{namespace="default", service="berth-admin", pod="g", data="restored"}', values: 0x40}
      # Another cluster, all of whose shards have lost their owners, is not ours.
      - {series: 'berth_node_conflicting_shards{namespace="other", service="berth-nodes", pod="x"}', values: 9x40}
    alert_rule_test:
      - {eval_time: 35m, alertname: BerthShardsWithoutOwner}
      - {eval_time: 35m, alertname: BerthDrainCannotFinish}
      - {eval_time: 35m, alertname: BerthClusterReplacedEmpty}
      - {eval_time: 35m, alertname: BerthClusterRestored}
      - {eval_time: 35m, alertname: BerthCopiesContradict}
      - {eval_time: 35m, alertname: BerthNodesMissing}
      - {eval_time: 35m, alertname: BerthCopiesMissing}
      - {eval_time: 35m, alertname: BerthDiskFills}
      - {eval_time: 35m, alertname: BerthDiskWillFill}
      - {eval_time: 35m, alertname: BerthGatewayWithoutNodes}
      - {eval_time: 35m, alertname: BerthRequestsFail}
      - {eval_time: 35m, alertname: BerthCommandsSlow}
      - {eval_time: 35m, alertname: BerthRequestsRefused}
      - {eval_time: 35m, alertname: BerthCredentialsRefused}

  - name: the number of shards comes from the nodes
    interval: 1m
    input_series:
      - {series: 'berth_node_cluster_shards{namespace="default", service="berth-nodes", pod="a"}', values: 6x40}
      - {series: 'berth_node_owned_shards{namespace="default", service="berth-nodes", pod="a"}', values: 6x20 5x20}
      - {series: 'berth_node_hosted_shards{namespace="default", service="berth-nodes", pod="a"}', values: 18x20 17x20}
    promql_expr_test:
      - expr: count(ALERTS{alertname=~"BerthShardsWithoutOwner|BerthCopiesMissing"})
        eval_time: 20m
      - expr: count(ALERTS{alertstate="firing", alertname=~"BerthShardsWithoutOwner|BerthCopiesMissing"})
        eval_time: 40m
        exp_samples: [{labels: "{}", value: 2}]

  - name: a restore raises an alert only if it stalls
    interval: 1m
    input_series:
      - {series: 'berth_node_cluster_shards{namespace="default", service="berth-nodes", pod="a"}', values: 6x40}
      - {series: 'berth_node_owned_shards{namespace="default", service="berth-nodes", pod="a"}', values: 0x40}
      - {series: 'berth_node_hosted_shards{namespace="default", service="berth-nodes", pod="a"}', values: 0x40}
      - {series: 'berth_gateway_findings{namespace="default", service="berth-admin", code="restoring", severity="info"}', values: 1x40}
      - {series: 'berth_gateway_findings{namespace="default", service="berth-admin", code="restore-stalled", severity="critical"}', values: 0x30 1x10}
    promql_expr_test:
      - expr: count(ALERTS{alertname=~"BerthShardsWithoutOwner|BerthCopiesMissing|BerthCriticalFinding"})
        eval_time: 30m
      - expr: count(ALERTS{alertstate="firing", alertname="BerthCriticalFinding", code="restore-stalled"})
        eval_time: 35m
        exp_samples: [{labels: "{}", value: 1}]

  - name: a split is reported when it makes no progress, and when it is wanted in vain
    interval: 1m
    input_series:
      - {series: 'berth_node_cluster_shards{namespace="default", service="berth-nodes", pod="a"}', values: 6+1x60 66x80 96x300}
      - {series: 'berth_node_planned_shards{namespace="default", service="berth-nodes", pod="a"}', values: 96x440}
      - {series: 'berth_node_split_wanted{namespace="default", service="berth-nodes", pod="a"}', values: 1x400}
    promql_expr_test:
      - expr: ALERTS{alertname="BerthSplitStuck"}
        eval_time: 60m
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"BerthSplit.*"})
        eval_time: 130m
        exp_samples: [{labels: '{alertname="BerthSplitStuck"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"BerthSplit.*"})
        eval_time: 380m
        exp_samples: [{labels: '{alertname="BerthSplitOverdue"}', value: 1}]

  - name: a cluster without nodes raises what is about nodes
    interval: 1m
    input_series:
      - {series: 'berth_gateway_nodes_connected{namespace="default", service="berth-admin", pod="g"}', values: 0x40}
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing", alertname=~"BerthShardsWithoutOwner|BerthNodesMissing|BerthGatewayWithoutNodes"})
        eval_time: 35m
        exp_samples: [{labels: "{}", value: 3}]

  - name: a blocked drain is reported long before its pod is killed, and a short wait for a successor is not
    interval: 1m
    input_series:
      - {series: 'berth_node_drain_blocked{namespace="default", service="berth-nodes", pod="a"}', values: 0 1x9}
      - {series: 'berth_node_drain_blocked{namespace="default", service="berth-nodes", pod="b"}', values: 0 0 1 0x7}
      - {series: 'berth_node_drain_blocked{namespace="other", service="berth-nodes", pod="x"}', values: 1x10}
    promql_expr_test:
      - expr: count by (pod, severity) (ALERTS{alertstate="firing", alertname="BerthDrainCannotFinish"})
        eval_time: 2m
        exp_samples: [{labels: '{pod="a", severity="critical"}', value: 1}]

  - name: disk faults are reported by their severity, and a short wait for a majority is not
    interval: 1m
    input_series:
      - {series: 'berth_node_disk_faults{namespace="default", service="berth-nodes", pod="a", fault="worn-out"}', values: 1x5}
      - {series: 'berth_node_disk_faults{namespace="default", service="berth-nodes", pod="b", fault="no-sound-copy"}', values: 1x5}
      - {series: 'berth_node_disk_faults{namespace="default", service="berth-nodes", pod="c", fault="no-sound-copy"}', values: 0 0 1 1 0}
      - {series: 'berth_node_recent_repairs{namespace="default", service="berth-nodes", pod="c"}', values: 0 0 1 1 1}
    promql_expr_test:
      - expr: count by (alertname, pod) (ALERTS{alertstate="firing", pod!=""})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="BerthDiskFault", pod="a"}', value: 1}
          - {labels: '{alertname="BerthLastCopyAtRisk", pod="b"}', value: 1}
          - {labels: '{alertname="BerthDiskRepaired", pod="c"}', value: 1}

  - name: an overdue scrub or comparison is reported
    interval: 1m
    input_series:
      - {series: 'berth_node_scrub_age_seconds{namespace="default", service="berth-nodes", pod="a"}', values: 700000x70}
      - {series: 'berth_node_scrub_age_seconds{namespace="default", service="berth-nodes", pod="b"}', values: 90000x70}
      - {series: 'berth_node_comparison_age_seconds{namespace="default", service="berth-nodes", pod="b"}', values: 700000x70}
      - {series: 'berth_node_comparison_age_seconds{namespace="default", service="berth-nodes", pod="c"}', values: 90000x70}
    promql_expr_test:
      - expr: count by (pod) (ALERTS{alertstate="firing", alertname="BerthCheckOverdue"})
        eval_time: 65m
        exp_samples: [{labels: '{pod="a"}', value: 1}, {labels: '{pod="b"}', value: 1}]

  - name: erased data is reported when it is late or stays blocked
    interval: 1m
    input_series:
      - {series: 'berth_node_erasure_age_seconds{namespace="default", service="berth-nodes", pod="a"}', values: 64000+60x70}
      - {series: 'berth_node_erasure_age_seconds{namespace="default", service="berth-nodes", pod="b"}', values: 28000+60x70}
      - {series: 'berth_node_erasure_blocked{namespace="default", service="berth-nodes", pod="b", cause="no-room"}', values: 1x70}
      - {series: 'berth_node_erasure_blocked{namespace="default", service="berth-nodes", pod="c", cause="kept-files"}', values: 0x50 1x20}
    promql_expr_test:
      - expr: count by (alertname, pod) (ALERTS{alertstate="firing", pod!=""})
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="BerthErasureLate", pod="a"}', value: 1}
          - {labels: '{alertname="BerthErasureBlocked", pod="b"}', value: 1}

  - name: a replaced cluster is reported once, by what became of the data, until the gateways restart
    interval: 1m
    input_series:
      - {series: 'berth_gateway_cluster_replaced{namespace="default", service="berth-admin", pod="g", data="empty"}', values: 0 1 1 0 0 0}
      - {series: 'berth_gateway_cluster_replaced{namespace="default", service="berth-admin", pod="h", data="empty"}', values: 0 1 0 0 0 0}
      - {series: 'berth_gateway_cluster_replaced{namespace="default", service="berth-admin", pod="g", data="restored"}', values: 0 0 0 0 1 0}
    promql_expr_test:
      - expr: ALERTS{alertname=~"BerthCluster.*"}
        eval_time: 1m
        exp_samples: [{labels: 'ALERTS{alertname="BerthClusterReplacedEmpty", alertstate="firing", severity="critical"}', value: 1}]
      - expr: ALERTS{alertname=~"BerthCluster.*"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="BerthClusterRestored", alertstate="firing", severity="warning"}', value: 1}]
      - expr: ALERTS{alertname=~"BerthCluster.*"}
        eval_time: 5m

  - name: a disk that loses 10 GB a day is warned of three days before
    interval: 1m
    input_series:
      - {series: 'berth_node_disk_free_bytes{namespace="default", service="berth-nodes", pod="a"}', values: 35000000000-7000000x900}
      - {series: 'berth_node_disk_free_bytes{namespace="default", service="berth-nodes", pod="b"}', values: 60000000000-7000000x900}
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing", alertname="BerthDiskWillFill", pod="a"})
        eval_time: 800m
        exp_samples: [{labels: "{}", value: 1}]
      - expr: count(ALERTS{alertname="BerthDiskWillFill", pod="b"})
        eval_time: 800m

  - name: a node that gives way again raises one alert, and a single period none
    interval: 1m
    input_series:
      - {series: 'berth_gateway_findings{namespace="default", service="berth-admin", code="node-gives-way", severity="warning", node="a"}', values: 1x4 0 1x10}
      - {series: 'berth_gateway_findings{namespace="default", service="berth-admin", code="node-gives-way", severity="warning", node="b"}', values: 1x4 0x11}
    promql_expr_test:
      - expr: count by (alertname, node) (ALERTS{alertname=~"BerthNodeGivesWay|BerthWarningFinding", alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{alertname="BerthNodeGivesWay", node="a"}', value: 1}]

  - name: parked messages and stopped timers raise their alerts
    interval: 1m
    input_series:
      - {series: 'berth_node_parked_messages{namespace="default", service="berth-nodes", pod="a"}', values: 0x20 1x20}
      - {series: 'berth_node_stopped_timers_total{namespace="default", service="berth-nodes", pod="a"}', values: 0x30 1x10}
      - {series: 'berth_node_stopped_messages_total{namespace="default", service="berth-nodes", pod="a"}', values: 0x40}
    promql_expr_test:
      - expr: count(ALERTS{alertname=~"BerthMessagesParked|BerthTimersOrMessagesStopped", alertstate="firing"})
        eval_time: 25m
      - expr: count(ALERTS{alertname=~"BerthMessagesParked|BerthTimersOrMessagesStopped", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: "{}", value: 2}]

  - name: a command that keeps failing raises an alert, however rare it is
    interval: 1m
    input_series:
      - {series: 'berth_node_command_failures_total{namespace="default", service="berth-nodes", pod="a", kind="cart", command="pay"}', values: 0+1x30 30x170}
      - {series: 'berth_node_script_failures_total{namespace="default", service="berth-nodes", pod="a", kind="cart", command="pay", cause="thrown"}', values: 0+1x30 30x170}
      - {series: 'berth_node_script_failures_total{namespace="default", service="berth-nodes", pod="a", kind="cart", command="timer", cause="time"}', values: 0+1x30 30x170}
      - {series: 'berth_node_command_failures_total{namespace="default", service="berth-nodes", pod="a", kind="cart", command="once"}', values: 1x5 9x195}
      - {series: 'berth_node_command_failures_total{namespace="default", service="berth-nodes", pod="a", kind="report", command="hourly"}', values: 1x59 2x59 3x80}
    promql_expr_test:
      - expr: count(ALERTS{alertname="BerthCommandKeepsFailing", alertstate="firing"})
        eval_time: 14m
      - expr: count by (command) (max_over_time(ALERTS{alertname="BerthCommandKeepsFailing", alertstate="firing"}[200m]))
        eval_time: 200m
        exp_samples:
          - {labels: '{command="pay"}', value: 1}
          - {labels: '{command="timer"}', value: 1}
          - {labels: '{command="hourly"}', value: 1}
      - expr: count(max_over_time(ALERTS{alertname="BerthCommandKeepsFailing", alertstate="firing"}[60m]))
        eval_time: 115m

  - name: calls that keep failing raise an alert, however few they are
    interval: 1m
    input_series:
      - {series: 'berth_node_call_outcomes_total{namespace="default", service="berth-nodes", pod="a", endpoint="mail", kind="order", outcome="succeeded"}', values: 0+1000x200}
      - {series: 'berth_node_call_outcomes_total{namespace="default", service="berth-nodes", pod="a", endpoint="mail", kind="order", outcome="failed"}', values: 0+100x200}
      - {series: 'berth_node_call_outcomes_total{namespace="default", service="berth-nodes", pod="a", endpoint="mail", kind="user", outcome="succeeded"}', values: 50x200}
      - {series: 'berth_node_call_outcomes_total{namespace="default", service="berth-nodes", pod="a", endpoint="mail", kind="user", outcome="failed"}', values: 0+1x30 30x170}
      - {series: 'berth_node_call_outcomes_total{namespace="default", service="berth-nodes", pod="a", endpoint="mail", kind="once", outcome="failed"}', values: 1x5 9x195}
      - {series: 'berth_node_call_outcomes_total{namespace="default", service="berth-nodes", pod="a", endpoint="tax", kind="hourly", outcome="failed"}', values: 1x59 2x59 3x80}
    promql_expr_test:
      - expr: count by (kind) (max_over_time(ALERTS{alertname="BerthCallsKeepFailing", alertstate="firing"}[200m]))
        eval_time: 200m
        exp_samples:
          - {labels: '{kind="user"}', value: 1}
          - {labels: '{kind="hourly"}', value: 1}

  - name: held and late calls raise one alert each
    interval: 1m
    input_series:
      - {series: 'berth_node_calls_held{namespace="default", service="berth-nodes", pod="a", endpoint="pay"}', values: 0x10 3x10}
      - {series: 'berth_node_call_oldest_seconds{namespace="default", service="berth-nodes", pod="a", endpoint="pay"}', values: 0x12 900x8}
      - {series: 'berth_node_call_oldest_seconds{namespace="default", service="berth-nodes", pod="a", endpoint="mail"}', values: 20x10 400x10}
    promql_expr_test:
      - expr: count(ALERTS{alertname=~"BerthCalls.*"})
        eval_time: 9m
      - expr: count by (alertname, endpoint) (ALERTS{alertname=~"BerthCalls.*", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="BerthCallsHeld", endpoint="pay"}', value: 1}
          - {labels: '{alertname="BerthCallsLate", endpoint="mail"}', value: 1}

  - name: each symptom raises its alert
    interval: 1m
    input_series:
      - {series: 'berth_node_cluster_shards{namespace="default", service="berth-nodes", pod="a"}', values: 64x40}
      - {series: 'berth_node_owned_shards{namespace="default", service="berth-nodes", pod="a"}', values: 30x40}
      - {series: 'berth_node_owned_shards{namespace="default", service="berth-nodes", pod="b"}', values: 30x40}
      - {series: 'berth_node_hosted_shards{namespace="default", service="berth-nodes", pod="a"}', values: 64x40}
      - {series: 'berth_node_hosted_shards{namespace="default", service="berth-nodes", pod="b"}', values: 64x40}
      - {series: 'berth_node_conflicting_shards{namespace="default", service="berth-nodes", pod="a"}', values: 1x40}
      - {series: 'berth_node_disk_free_bytes{namespace="default", service="berth-nodes", pod="a"}', values: 1000000000x40}
      - {series: 'berth_node_archive_restorable_timestamp_seconds{namespace="default", service="berth-nodes", pod="a"}', values: 0x40}
      - {series: 'berth_node_building_replicas{namespace="default", service="berth-nodes", pod="a"}', values: 2x40}
      - {series: 'berth_node_backfilled_entities{namespace="default", service="berth-nodes", pod="a"}', values: 2x40}
      - {series: 'berth_node_derived_rows_removed{namespace="default", service="berth-nodes", pod="a"}', values: 2x40}
      - {series: 'berth_node_consumer_lag_seconds{namespace="default", service="berth-nodes", pod="a"}', values: 0+60x40}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="ok"}', values: 0+1000x40}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="failed"}', values: 0+100x40}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="overloaded"}', values: 0+100x40}
      - {series: 'berth_gateway_served_seconds_bucket{namespace="default", service="berth-admin", sort="command", le="1"}', values: 0+900x40}
      - {series: 'berth_gateway_served_seconds_bucket{namespace="default", service="berth-admin", sort="command", le="2.5"}', values: 0+1000x40}
      - {series: 'berth_gateway_served_seconds_bucket{namespace="default", service="berth-admin", sort="command", le="+Inf"}', values: 0+1000x40}
      - {series: 'berth_gateway_auth_refusals_total{namespace="default", service="berth-admin", port="public", reason="unknown-key"}', values: 0+600x40}
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: "{}", value: 13}]
    alert_rule_test:
      - eval_time: 35m
        alertname: BerthCopiesContradict
        exp_alerts:
          - exp_labels: {severity: critical, pod: a}
            exp_annotations:
              summary: Copies of a shard differ.
              description: "a has 1 shards whose copies differ or have two owners. This must never be, and does not heal."
              findings: contradiction
              runbook: >-
                Do not restart or scale nodes. Ask the admin port of a node for /v1/cluster/hashes, which names the shard and the nodes that differ.
                Save the logs and the data folders of these nodes, and report it as a bug of Berth.

  - name: the archive's alert reads the restorable time, and not the lag
    interval: 1m
    input_series:
      - {series: 'berth_node_archive_restorable_timestamp_seconds{namespace="default", service="berth-nodes", pod="sound"}', values: -5+60x20}
      - {series: 'berth_node_archive_restorable_timestamp_seconds{namespace="default", service="berth-nodes", pod="gap"}', values: 0+60x5 300x15}
      - {series: 'berth_node_archive_restorable_timestamp_seconds{namespace="default", service="berth-nodes", pod="not-chosen"}', values: 0x20}
      - {series: 'berth_node_archive_lag_seconds{namespace="default", service="berth-nodes", pod="sound"}', values: 5x20}
      - {series: 'berth_node_archive_lag_seconds{namespace="default", service="berth-nodes", pod="gap"}', values: 5x20}
      - {series: 'berth_node_archive_lag_seconds{namespace="default", service="berth-nodes", pod="not-chosen"}', values: 5x20}
    promql_expr_test:
      - expr: count by (pod) (ALERTS{alertname="BerthArchiveBehind"})
        eval_time: 15m
        exp_samples: [{labels: '{pod="gap"}', value: 1}, {labels: '{pod="not-chosen"}', value: 1}]

  - name: an outage of two minutes raises the alert while it lasts
    interval: 15s
    input_series:
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="ok"}', values: 0+1000x40 40000x7 41000+1000x80}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="failed"}', values: 0x40 1000+1000x7 8000x80}
    promql_expr_test:
      - expr: count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
        eval_time: 10m
      - expr: count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: "{}", value: 1}]
      - expr: count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: "{}", value: 1}]
      - expr: count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
        eval_time: 18m

  - name: a short outage raises no alert afterwards, although a few requests always fail
    interval: 15s
    input_series:
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="ok"}', values: 0+1000x120}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="failed"}', values: 0+1x40 1040 2040 3040+1x78}
    promql_expr_test:
      - expr: count(max_over_time(ALERTS{alertname="BerthRequestsFail", alertstate="firing"}[30m]))
        eval_time: 30m

  - name: rare requests that all fail raise the alert, and it stays
    interval: 1m
    input_series:
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="ok"}', values: 0x30}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="failed"}', values: 0 0 1 1 1 2 2 2 3 3 3 4 4 4 5 5 5}
    promql_expr_test:
      - expr: count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
        eval_time: 4m
      - expr: count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: "{}", value: 1}]
      - expr: count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: "{}", value: 1}]
      - expr: count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: "{}", value: 1}]

  - name: seven minutes of overload raise no alert afterwards
    interval: 1m
    input_series:
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="ok"}', values: 0+1000x30}
      - {series: 'berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="overloaded"}', values: 0x5 1000+1000x6 7000x18}
    promql_expr_test:
      - expr: count(max_over_time(ALERTS{alertname="BerthRequestsRefused", alertstate="firing"}[30m]))
        eval_time: 30m
