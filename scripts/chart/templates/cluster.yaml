{{- if .Values.cluster.nodes }}
{{- $cluster := include "curve.cluster" . | fromJson }}
# It describes the data on the nodes, and so stays after an uninstall.
apiVersion: v1
kind: ConfigMap
metadata:
  name: curve-nbd-cluster
  labels: {{ include "curve.labels" "cluster" }}
  annotations: {helm.sh/resource-policy: keep}
data:
  layout: {{ toJson $cluster | quote }}
{{- range $role, $http := dict "mds" 6701 "chunkserver" 6712 }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{ include "curve.metadata" $role }}
spec:
  selector: {matchLabels: {{ include "curve.labels" $role }}}
  # One server at a time, which then has some time to catch up.
  updateStrategy: {rollingUpdate: {maxUnavailable: 1}}
  minReadySeconds: 30
  template:
    metadata: {labels: {{ include "curve.labels" $role }}}
    spec:
      {{- include "curve.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      hostNetwork: true
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 120
      tolerations: [{operator: Exists}]
      securityContext: {{ include "curve.userOnHost" $ }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              {{- range get $cluster $role }}
              - matchFields: [{key: metadata.name, operator: In, values: [{{ quote . }}]}]
              {{- end }}
      initContainers: {{- include "curve.disk" (list $ (list $role)) | nindent 8 }}
      containers:
        - name: {{ $role }}
          {{- include "curve.image" $ | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- $.Files.Get "files/secret.sh" | nindent 14 }}
              chmod 0700 /data
              case $NODE in
                {{- range get $cluster $role }}
                {{ . }}) address='{{ get $cluster.hosts . }}'{{ if eq $role "chunkserver" }} zone='{{ get $cluster.zones . }}'{{ end }} ;;
                {{- end }}
              esac
              {{- $.Files.Get (printf "files/%s.sh" $role) | nindent 14 }}
            - {{ $role }}
            - --http-listen={{ include "curve.httpHost" $ }}:{{ $http }}
            {{- if eq $role "mds" }}
            - --replicas={{ $cluster.replicas }}
            - --min-servers={{ $cluster.replicas }}
            - --min-machines={{ $cluster.replicas }}
            {{- end }}
          args: {{ get $.Values.cluster (print $role "Args") | toJson }}
          env:
            - {{ include "curve.backend" $ }}
            - {name: CURVE_TLS_DIR, value: /data/tls}
            {{- if eq $role "mds" }}
            - {name: CURVE_STORE_KEY, value: /store-key/store-key.pem}
            {{- end }}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- if and (eq $role "mds") (lt (int $cluster.replicas) 3) (ge (len $cluster.chunkserver) 3) }}
            - {name: RAISE_REPLICAS, value: "yes"}
            {{- end }}
            # Problems name the disk as the node has it, and give commands for this namespace.
            - {name: CHART_NAMESPACE, value: {{ quote $.Release.Namespace }}}
            - {name: CHART_DATA_DIR, value: "{{ $cluster.dataDir }}/{{ $role }}"}
          readinessProbe: {httpGet: {host: 127.0.0.1, port: {{ $http }}, path: /readyz}, periodSeconds: 5, timeoutSeconds: 5}
          resources: {{ dig "resources" $role dict $.Values.AsMap | toJson }}
          securityContext: {{ include "curve.confined" $ }}
          volumeMounts:
            - {name: {{ $role }}, mountPath: /data}
            - {name: secret, mountPath: /secret}
            {{- if eq $role "mds" }}
            - {name: store-key, mountPath: /store-key}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
      volumes:
        {{- include "curve.diskVolumes" (list $ (list $role)) | nindent 8 }}
        - {name: secret, secret: {secretName: curve-nbd-{{ $role }}}}
        {{- if eq $role "mds" }}
        - {name: store-key, secret: {secretName: curve-nbd-store-key}}
        {{- end }}
        - {name: tmp, emptyDir: {}}
{{- end }}
{{- end }}
