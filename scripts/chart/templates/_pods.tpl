{{- define "curve.labels" -}}
{app.kubernetes.io/name: curve-nbd, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{- define "curve.metadata" -}}
{name: curve-nbd-{{ . }}, labels: {{ include "curve.labels" . }}}
{{- end }}

{{/* A Service called "curve" would set variables that the program takes for settings. */}}
{{- define "curve.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
{{- end }}

{{/* A map whose values are strings, also where --set has made numbers or booleans of them. */}}
{{- define "curve.strings" -}}
{{- $all := dict -}}
{{- range $key, $value := . }}{{ $_ := set $all $key (kindIs "string" $value | ternary $value (toJson $value)) }}{{ end -}}
{{ toJson $all }}
{{- end }}

{{- define "curve.image" -}}
image: {{ quote .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "curve.user" -}}
{runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}
{{- end }}

{{- define "curve.confined" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}
{{- end }}

{{- define "curve.gatewaySecret" -}}
{{ .Values.gateway.secret | default (ternary "" "curve-nbd-gateway" (empty .Values.cluster.nodes)) }}
{{- end }}

{{- define "curve.snapshots" -}}
{{ if and (or (not .Values.curvebs) (contains "--curve-snapshot-server" (join " " .Values.gateway.args))) (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") }}true{{ end }}
{{- end }}

{{- define "curve.groupSnapshots" -}}
{{ if and (include "curve.snapshots" .) (not .Values.curvebs) (.Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1") }}true{{ end }}
{{- end }}
