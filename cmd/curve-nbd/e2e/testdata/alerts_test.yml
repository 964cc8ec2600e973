# For `promtool test rules`: faults that take too long for a real Prometheus.
rule_files: [../../../../scripts/monitoring/alerts.yml]
evaluation_interval: 1m
tests:
  - name: the only MDS dies
    interval: 1m
    input_series:
      - {series: 'curve_mds_leads{job="curve",instance="a"}', values: 1 1 1 stale}
      - {series: 'up{job="curve",instance="a"}', values: 1 1 1 0x60}
    promql_expr_test:
      - {expr: 'count(ALERTS)', eval_time: 2m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="CurveNoLeadingMDS",alertstate="firing"})', eval_time: 50m, exp_samples: [{value: 1}]}
  - name: a mute silences a problem under both of its alerts, and not the next one
    interval: 1m
    input_series:
      - {series: 'curve_problem{job="curve",instance="a",kind="backup-failing",severity="degraded",subject="v",muted="true"}', values: 1x60}
      - {series: 'curve_problem{job="curve",instance="a",kind="backup-failing",severity="degraded",subject="w",muted="false"}', values: _x20 1x40}
      - {series: 'curve_schedules_failing{job="curve",instance="a"}', values: 1x60}
      - {series: 'curve_tasks_ended_total{job="curve",instance="a",kind="backup",state="failed"}', values: 0+1x60}
    promql_expr_test:
      - {expr: 'count(ALERTS)', eval_time: 15m, exp_samples: []}
      - {expr: 'count by (alertname, subject) (ALERTS{alertstate="firing"})', eval_time: 30m, exp_samples: [{labels: '{alertname="CurveDegraded",subject="w"}', value: 1}]}
