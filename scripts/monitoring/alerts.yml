# Prometheus alert rules. docs/reference/alerts.md explains each one.
groups:
  - name: curve-nbd
    rules:
      - alert: CurveOutage
        expr: max without (instance, severity, muted) (curve_problem{severity="outage",muted="false"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.kind }}: {{ $labels.subject }}{{ with $labels.machine }} on {{ . }}{{ end }}{{ with $labels.disk }}, disk {{ . }}{{ end }}'
          runbook_url: 'file:///usr/share/doc/curve-nbd/docs/reference/problems.md#{{ $labels.kind }}'
      - alert: CurveDegraded
        expr: max without (instance, severity, muted) (curve_problem{severity="degraded",muted="false"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.kind }}: {{ $labels.subject }}{{ with $labels.machine }} on {{ . }}{{ end }}{{ with $labels.disk }}, disk {{ . }}{{ end }}'
          runbook_url: 'file:///usr/share/doc/curve-nbd/docs/reference/problems.md#{{ $labels.kind }}'
      - alert: CurveNoLeadingMDS
        expr: max without (instance) (curve_mds_leads or (up == 0 and last_over_time(curve_mds_leads[1w]))) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No MDS leads'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvenoleadingmds
      - alert: CurveTargetDown
        expr: (up{job=~"curve.*"} == 0) unless on (job) curve_problem{muted="true",kind=~".+-down"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not answer Prometheus'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvetargetdown
      - alert: CurveDiskFilling
        expr: max without (instance) (curve_cluster_chunkserver_used_ratio) > 0.8 < 0.95 or curve_gateway_disk_used_ratio > 0.8 < 0.95
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of {{ or $labels.server $labels.instance }} is over 80 % full'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvediskfilling
      - alert: CurveChecksumErrors
        expr: increase(curve_chunkstore_checksum_errors_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has found damaged blocks'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvechecksumerrors
      - alert: CurveMixedVersions
        expr: count without (version) (max without (instance) (curve_cluster_versions)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: 'Servers run {{ $value }} versions'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvemixedversions
      - alert: CurveBackupFailed
        expr: (increase(curve_tasks_ended_total{kind="backup",state=~"failed|refused"}[1h]) > 0) unless on (job) curve_problem{muted="true",kind="backup-failing"}
        labels: {severity: warning}
        annotations:
          summary: 'A backup has failed on {{ $labels.instance }}'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvebackupfailed
  # These fire beside CurveOutage or CurveDegraded. They serve routes that know their names, and servers up to version 0.3.0,
  # which export no problems. Delete the group to get one alert for each problem.
  - name: curve-nbd-by-name
    rules:
      - alert: CurveNoMajority
        expr: (max without (instance) (curve_cluster_copysets{state="no_majority"}) > 0) unless on (job) curve_problem{muted="true",kind="no-quorum"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} copysets have no majority'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvenomajority
      - alert: CurveCopysetsUnavailable
        expr: (max without (instance) (curve_cluster_copysets{state="unavailable"}) > 0) unless on (job) curve_problem{muted="true",kind=~"no-leader|leader-unheard|copyset-full|copyset-stalled"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} copysets do not serve'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvecopysetsunavailable
      - alert: CurveChunkserverDown
        expr: (max without (instance) (curve_cluster_chunkserver_down) > 0) unless on (job) curve_problem{muted="true",kind=~"chunkserver-down|machine-down|repair-paused|certificate-refused"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Chunkserver {{ $labels.server }} is down'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvechunkserverdown
      - alert: CurveClusterDegraded
        expr: (max without (instance) (curve_cluster_problems) > 0) unless on (job) curve_problem{muted="true"}
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'The cluster has {{ $value }} problems'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curveclusterdegraded
      - alert: CurveDataLost
        expr: (max without (instance) (curve_cluster_damaged_copysets{kind="lost"}) > 0) unless on (job) curve_problem{muted="true",kind="data-lost"}
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} copysets have blocks without a good copy'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvedatalost
      - alert: CurveMDSDown
        expr: (max without (instance) (curve_cluster_mds{state="down"}) > 0) unless on (job) curve_problem{muted="true",kind=~"mds-down|machine-down"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} MDS are down'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvemdsdown
      - alert: CurveDiskFull
        expr: (max without (instance) (curve_cluster_chunkserver_used_ratio) >= 0.95 or curve_gateway_disk_used_ratio >= 0.95) unless on (job) curve_problem{muted="true",kind=~"disk-full|disk-nearly-full|storage-full"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The disk of {{ or $labels.server $labels.instance }} is full'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvediskfull
      - alert: CurveCertificateExpiring
        expr: (max without (instance) (curve_cluster_certificates{state=~"expiring|expired"}) > 0) unless on (job) curve_problem{muted="true",kind=~"certificate-expir.+"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} certificates are {{ $labels.state }}'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvecertificateexpiring
      - alert: CurveVolumeStalled
        expr: (curve_io_oldest_inflight_seconds > 10) unless on (job) curve_problem{muted="true",kind="volume-stalled"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: 'Volume {{ $labels.volume }} is stalled'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvevolumestalled
      - alert: CurveVolumeFailing
        expr: (increase(curve_volume_failures_total[10m]) > 0 or curve_volume_lost > 0) unless on (job) curve_problem{muted="true",kind=~"volume-errors|volume-lost"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Clients of volume {{ $labels.volume }} get errors'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvevolumefailing
      - alert: CurveGatewayTrouble
        expr: (curve_gateway_troubles > 0) unless on (job) curve_problem{muted="true"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Gateway {{ $labels.instance }} has {{ $value }} problems'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curvegatewaytrouble
      - alert: CurveScheduleFailing
        expr: (curve_schedules_failing > 0) unless on (job) curve_problem{muted="true",kind=~"backup-failing|snapshots-failing"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} schedules fail on {{ $labels.instance }}'
          runbook_url: file:///usr/share/doc/curve-nbd/docs/reference/alerts.md#curveschedulefailing
