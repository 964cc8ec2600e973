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

{{/* SELinux lets only spc_t use a directory of the host, or the socket of a privileged container. */}}
{{- define "curve.userOnHost" -}}
{runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seLinuxOptions: {type: spc_t}}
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

{{- define "curve.changes" -}}
{{ if and (include "curve.snapshots" .) (not .Values.curvebs) (.Capabilities.APIVersions.Has "cbt.storage.k8s.io/v1beta1") }}true{{ end }}
{{- end }}

{{- define "curve.metrics" -}}
{{ if dig "metrics" "enabled" false .Values.AsMap }}true{{ end }}
{{- end }}

{{/* The host of --http-listen: loopback, or all addresses. */}}
{{- define "curve.httpHost" -}}
{{ if not (include "curve.metrics" .) }}127.0.0.1{{ end }}
{{- end }}

{{/* The metadata of a hook, for a list of its name, "pre" or "post", and its weight. */}}
{{- define "curve.hook" -}}
{{- $name := index . 0 }}{{ $when := index . 1 -}}
{name: curve-nbd-{{ $name }}, labels: {{ include "curve.labels" $name }}, annotations: {helm.sh/hook: "{{ $when }}-install,{{ $when }}-upgrade",
  helm.sh/hook-weight: {{ index . 2 | quote }}, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}}
{{- end }}
