{{- if include "curve.metrics" . }}
{{- /* Services name the ports. On a pod of the host's network, a declared port would keep its successor from starting beside it. */}}
{{- $ports := dict "controller" 9480 "gateway" 6702 }}
{{- if .Values.cluster.nodes }}{{ $ports = merge $ports (dict "mds" 6701 "chunkserver" 6712) }}{{ end }}
{{- range $role, $port := $ports }}
---
apiVersion: v1
kind: Service
metadata:
  name: curve-nbd-{{ $role }}-metrics
  labels: {{ include "curve.labels" "metrics" }}
  annotations: {prometheus.io/scrape: "true", prometheus.io/port: {{ quote $port }}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "curve.labels" $role }}
  ports: [{name: metrics, port: {{ $port }}}]
{{- end }}
{{- if .Capabilities.APIVersions.Has "monitoring.coreos.com/v1/ServiceMonitor" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: curve-nbd
  labels: {{ dig "metrics" "monitorLabels" dict .Values.AsMap | include "curve.strings" }}
spec:
  selector: {matchLabels: {{ include "curve.labels" "metrics" }}}
  endpoints: [{port: metrics}]
{{- end }}
{{- end }}
