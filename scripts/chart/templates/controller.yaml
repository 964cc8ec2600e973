{{- $secret := include "curve.gatewaySecret" . }}
{{- /* With its default of 100 calls at once, the provisioner runs into the timeouts of a slow MDS. */}}
{{- $sidecars := dict "provisioner" (list "--extra-create-metadata" "--worker-threads=4") "resizer" (list "--handle-volume-inuse-error=false") }}
{{- if include "curve.snapshots" . }}
  {{- $groups := print "--feature-gates=CSIVolumeGroupSnapshot=" (include "curve.groupSnapshots" . | default "false") }}
  {{- $_ := set $sidecars "snapshotter" (list "--extra-create-metadata" $groups) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata: {{ include "curve.metadata" "controller" }}
spec:
  selector: {matchLabels: {{ include "curve.labels" "controller" }}}
  template:
    metadata: {labels: {{ include "curve.labels" "controller" }}}
    spec:
      {{- include "curve.pod" . | nindent 6 }}
      serviceAccountName: curve-nbd-controller
      automountServiceAccountToken: false # only the sidecars get it
      priorityClassName: system-cluster-critical
      nodeSelector: {{ include "curve.strings" .Values.nodeSelector }}
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        {{- range .Values.tolerations }}
        - {{ toJson . }}
        {{- end }}
      securityContext: {{ include "curve.user" . }}
      containers:
        - name: gateway
          {{- include "curve.image" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "files/secret.sh" | nindent 14 }}
              exec curve-nbd serve --http-listen {{ include "curve.httpHost" . }}:9480 "$@"
            - gateway
          args: {{ toJson .Values.gateway.args }}
          workingDir: /tmp
          env:
            - {{ include "curve.backend" . }}
            - {name: CURVE_TLS_DIR, value: /tmp/secret}
            - {name: CURVE_CONTROL, value: "unix:/control/control.sock"}
          startupProbe: {exec: {command: [test, -S, /control/nbd.sock]}, periodSeconds: 3, timeoutSeconds: 10, failureThreshold: 200}
          resources: {{ toJson ($.Values.resources).gateway }}
          securityContext: {{ include "curve.confined" . }}
          volumeMounts:
            - {name: control, mountPath: /control}
            - {name: tmp, mountPath: /tmp}
            {{- if $secret }}
            - {name: secret, mountPath: /secret}
            {{- end }}
        - name: driver
          {{- include "curve.image" . | nindent 10 }}
          args: [csi, "--endpoint=unix:/csi/csi.sock", "--directory={{ .Values.directory }}"]
          env: [{name: CURVE_CONTROL, value: "unix:/control/control.sock"}]
          resources: {{ toJson ($.Values.resources).driver }}
          securityContext: {{ include "curve.confined" . }}
          volumeMounts: [{name: control, mountPath: /control}, {name: csi, mountPath: /csi}]
        {{- range $name, $args := $sidecars }}
        - name: {{ $name }}
          image: {{ get $.Values.sidecars $name | quote }}
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=2m, --retry-interval-max=30s, --kube-api-qps=50, --kube-api-burst=100, {{ join ", " $args }}]
          resources: {{ toJson ($.Values.resources).sidecar }}
          securityContext: {{ include "curve.confined" $ }}
          volumeMounts: [{name: csi, mountPath: /csi}, {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}]
        {{- end }}
        {{- if include "curve.changes" . }}
        - name: snapshot-metadata
          image: {{ .Values.sidecars.snapshotMetadata | required "sidecars.snapshotMetadata is missing: upgrade with --reset-then-reuse-values" | quote }}
          args: [--csi-address=/csi/csi.sock, --tls-cert=/tls/tls.crt, --tls-key=/tls/tls.key]
          resources: {{ toJson ($.Values.resources).sidecar }}
          securityContext: {{ include "curve.confined" . }}
          volumeMounts: [{name: csi, mountPath: /csi}, {name: tls, mountPath: /tls}, {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}]
        {{- end }}
      volumes:
        {{- if include "curve.changes" . }}
        - {name: tls, secret: {secretName: curve-nbd-snapshot-metadata}}
        {{- end }}
        - {name: control, emptyDir: {}}
        - {name: csi, emptyDir: {}}
        - {name: tmp, emptyDir: {medium: Memory}}
        {{- if $secret }}
        - {name: secret, secret: {secretName: {{ quote $secret }}}}
        {{- end }}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
