{{/* The layout of the chart's own cluster, as JSON. It refuses changes that would lose data. */}}
{{- define "curve.cluster" -}}
{{- $was := dig "data" "layout" "{}" (lookup "v1" "ConfigMap" .Release.Namespace "curve-nbd-cluster") | fromJson -}}
{{- $nodes := list }}{{ $hosts := dict }}{{ $zones := dict -}}
{{- range .Values.cluster.nodes -}}
  {{- $given := split "=" . }}{{ $name := $given._0 }}{{ $ip := $given._1 -}}
  {{- $node := lookup "v1" "Node" "" $name -}}
  {{- $zone := dig "metadata" "labels" "topology.kubernetes.io/zone" "" $node | default (dig "zones" $name $name $was) -}}
  {{- $_ := set $zones $name (dig "cluster" "zones" $name $zone $.Values.AsMap) -}}
  {{- range dig "status" "addresses" list $node -}}
    {{- if eq .type "InternalIP" }}{{ $ip = $ip | default .address }}{{ end -}}
  {{- end -}}
  {{- if not $ip }}{{ fail (printf "cluster.nodes: found no address of node %s: check `kubectl get nodes`, or write %s=IP" $name $name) }}{{ end -}}
  {{- if has $name $nodes }}{{ fail (printf "cluster.nodes has %s twice" $name) }}{{ end -}}
  {{- if eq 2 (len (splitList ":" $ip)) }}{{ fail (printf "cluster.nodes: give the address of %s without a port" $name) }}{{ end -}}
  {{- if has $name $.Values.cluster.retired }}{{ fail (printf "%s is in cluster.nodes and cluster.retired: remove it from one" $name) }}{{ end -}}
  {{- $nodes = append $nodes $name -}}
  {{- $_ := set $hosts $name (ternary (printf "[%s]" $ip) $ip (contains ":" $ip)) -}}
{{- end -}}
{{- if ne (len $nodes) (len (uniq (values $hosts))) }}{{ fail "cluster.nodes: each node needs its own address" }}{{ end -}}
{{- range $name, $_ := dig "cluster" "zones" dict .Values.AsMap -}}
  {{- if not (or (has $name $nodes) (has $name $.Values.cluster.retired)) }}{{ fail (printf "cluster.zones names %s, which is not in cluster.nodes" $name) }}{{ end -}}
{{- end -}}
{{- $three := min 3 (len $nodes) -}}
{{- $now := dict "hosts" $hosts "zones" $zones "chunkserver" $nodes "mds" (slice $nodes 0 $three) "dataDir" .Values.cluster.dataDir
      "replicas" ($was.replicas | default $three) -}}
{{- range $role := list "chunkserver" "mds" }}{{ range dig $role list $was -}}
  {{- if not (or (has . (get $now $role)) (has . $.Values.cluster.retired)) -}}
    {{- fail (printf "node %s would lose its %s: keep its place in cluster.nodes, or retire its servers and name it in cluster.retired" . $role) -}}
  {{- end -}}
{{- end }}{{ end -}}
{{- if and $was (ne $was.dataDir $now.dataDir) }}{{ fail (printf "cluster.dataDir cannot change: the data is in %s" $was.dataDir) }}{{ end -}}
{{- if lt (len $nodes) (int $now.replicas) }}{{ fail (printf "cluster.nodes needs %v nodes, one for each replica" $now.replicas) }}{{ end -}}
{{- toJson $now -}}
{{- end }}

{{/* The environment variable that leads to the storage. */}}
{{- define "curve.backend" -}}
{{- if ne 1 (len (compact (list .Values.cluster.nodes .Values.mds .Values.curvebs))) -}}
  {{- fail "set exactly one of cluster.nodes, mds and curvebs, for example --set 'cluster.nodes={node1,node2,node3}'" -}}
{{- end -}}
{{- if and .Values.mds (not .Values.gateway.secret) (not (has "--tls=off" .Values.gateway.args)) -}}
  {{- fail "mds needs gateway.secret: a Secret with the files of `curve-nbd cert server NAME --role gateway`" -}}
{{- end -}}
{{- if and .Values.curvebs (not (regexMatch "--(curve-|config)" (join " " .Values.gateway.args))) -}}
  {{- fail "curvebs needs a user: add --set 'gateway.args={--curve-user=NAME}'" -}}
{{- end -}}
{{- $cluster := include "curve.cluster" . | fromJson }}{{ $own := list -}}
{{- range $cluster.mds }}{{ $own = append $own (printf "%s:6700" (get $cluster.hosts .)) }}{{ end -}}
{name: {{ if .Values.curvebs }}CURVE_CURVE_MDS{{ else }}CURVE_MDS{{ end }}, value: {{ or $own .Values.mds .Values.curvebs | join "," | quote }}}
{{- end }}

{{/* The container that checks and prepares directories on a node's disk, for a list of the root context and their names. */}}
{{- define "curve.disk" -}}
{{- $ := index . 0 }}{{ $names := index . 1 -}}
- name: disk
  {{- include "curve.image" $ | nindent 2 }}
  command: [sh, -c, {{ $.Files.Get "files/disk.sh" | quote }}, disk{{ range $names }}, /data/{{ . }}{{ end }}]
  env: [{name: CHART_DATA_DIR, value: {{ quote $.Values.cluster.dataDir }}}]
  securityContext: {runAsNonRoot: false, runAsUser: 0, allowPrivilegeEscalation: false, capabilities: {drop: [ALL], add: [CHOWN]}}
  volumeMounts: [{name: notes, mountPath: /notes}{{ range $names }}, {name: {{ . }}, mountPath: /data/{{ . }}}{{ end }}]
{{- end }}

{{- define "curve.diskVolumes" -}}
{{- $ := index . 0 -}}
- {name: notes, hostPath: {path: /var/lib/curve-nbd-notes, type: DirectoryOrCreate}}
{{- range index . 1 }}
- {name: {{ . }}, hostPath: {path: "{{ $.Values.cluster.dataDir }}/{{ . }}", type: DirectoryOrCreate}}
{{- end }}
{{- end }}
