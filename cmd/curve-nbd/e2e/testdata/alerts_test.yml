# For `promtool test rules`: faults that take too long for a real Prometheus.
rule_files: [../../../../scripts/monitoring/alerts.yml]
tests:
  - name: the only MDS dies
    input_series:
      - {series: 'curve_mds_leads{job="curve",instance="a"}', values: 1 1 1 stale}
      - {series: 'up{job="curve",instance="a"}', values: 1 1 1 0x60}
    promql_expr_test:
      - {expr: 'count(ALERTS)', eval_time: 2m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="CurveNoLeadingMDS",alertstate="firing"})', eval_time: 50m, exp_samples: [{value: 1}]}
