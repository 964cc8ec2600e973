{{- $secret := include "curve.gatewaySecret" . }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{ include "curve.metadata" "gateway" }}
spec:
  selector: {matchLabels: {{ include "curve.labels" "gateway" }}}
  # The new pod starts beside the old one, and takes its devices over.
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  minReadySeconds: 3
  template:
    metadata: {labels: {{ include "curve.labels" "gateway" }}}
    spec:
      {{- include "curve.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      hostNetwork: true # the nbd driver's netlink interface is in no other namespace
      dnsPolicy: {{ .Values.gateway.dnsPolicy }}
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 120
      nodeSelector: {{ include "curve.strings" .Values.nodeSelector }}
      tolerations: [{operator: Exists}]
      containers:
        - name: gateway
          {{- include "curve.image" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- print (.Files.Get "files/secret.sh") (.Files.Get "files/gateway.sh") | nindent 14 }}
            - gateway
            - --owner={{ .Values.directory }}/$(NODE)
            {{- if include "curve.metrics" . }}
            - --http-listen=:6702
            {{- end }}
          args: {{ toJson .Values.gateway.args }}
          workingDir: /tmp
          env:
            - {{ include "curve.backend" . }}
            - {name: CURVE_TLS_DIR, value: /tmp/secret}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: CHART_NAMESPACE, value: {{ quote .Release.Namespace }}}
            - {name: UDEV_RULES, value: {{ .Files.Get "files/12-curve-nbd-guests.rules" | toJson }}}
          # No readiness probe: Kubernetes would delete a replaced pod at once, and go on to the next node even if the
          # new gateway fails.
          startupProbe: {exec: {command: [test, -S, /tmp/nbd.sock]}, periodSeconds: 3, timeoutSeconds: 10, failureThreshold: 200}
          resources: {{ toJson ($.Values.resources).gateway }}
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: dev, mountPath: /dev}
            - {name: modules, mountPath: /lib/modules, readOnly: true}
            - {name: control, mountPath: /run/curve-nbd}
            - {name: udev-rules, mountPath: /run/udev/rules.d}
            - {name: tmp, mountPath: /tmp}
            {{- if $secret }}
            - {name: secret, mountPath: /secret}
            {{- end }}
      volumes:
        - {name: dev, hostPath: {path: /dev}}
        - {name: modules, hostPath: {path: /lib/modules}}
        - {name: control, hostPath: {path: /run/curve-nbd-csi, type: DirectoryOrCreate}}
        - {name: udev-rules, hostPath: {path: /run/udev/rules.d, type: DirectoryOrCreate}}
        - {name: tmp, emptyDir: {medium: Memory}}
        {{- if $secret }}
        - {name: secret, secret: {secretName: {{ quote $secret }}}}
        {{- end }}
