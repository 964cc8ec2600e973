{{- $kubelet := clean .Values.kubeletDir }}
{{- $plugin := print $kubelet "/plugins/csi.curve-nbd" }}
{{- $seLinux := dig "seLinuxMount" false .Values.AsMap }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{ include "curve.metadata" "node" }}
spec:
  selector: {matchLabels: {{ include "curve.labels" "node" }}}
  template:
    metadata: {labels: {{ include "curve.labels" "node" }}}
    spec:
      {{- include "curve.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      nodeSelector: {{ include "curve.strings" .Values.nodeSelector }}
      tolerations: [{operator: Exists}]
      securityContext: {seLinuxOptions: {type: spc_t}} # or SELinux keeps the registrar from the driver's socket
      containers:
        - name: driver
          {{- include "curve.image" . | nindent 10 }}
          args: [csi, "--endpoint=unix:/csi/csi.sock", "--node-id=$(NODE)", "--directory={{ .Values.directory }}", "--pod-dir={{ $kubelet }}/pods/$(POD)"]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}, {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}]
          resources: {{ toJson ($.Values.resources).driver }}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: dev, mountPath: /dev}
            - {name: control, mountPath: /run/curve-nbd}
            - {name: plugin, mountPath: /csi}
            # Only once: the driver would take a second view of a volume's mount for another pod.
            - {name: kubelet, mountPath: {{ quote $kubelet }}, mountPropagation: Bidirectional}
            {{- if $seLinux }}
            # Without these, mount takes SELinux for disabled, and drops the option context.
            - {name: selinux, mountPath: /etc/selinux, readOnly: true}
            - {name: sysfs, mountPath: /sys/fs}
            {{- end }}
        - name: registrar
          image: {{ quote .Values.sidecars.registrar }}
          args: [--csi-address=/csi/csi.sock, --timeout=30s, "--kubelet-registration-path={{ $plugin }}/csi.sock"]
          resources: {{ toJson ($.Values.resources).sidecar }}
          securityContext: {{ include "curve.confined" . }}
          volumeMounts: [{name: plugin, mountPath: /csi}, {name: registration, mountPath: /registration}]
      volumes:
        - {name: dev, hostPath: {path: /dev}}
        - {name: control, hostPath: {path: /run/curve-nbd-csi, type: DirectoryOrCreate}}
        - {name: kubelet, hostPath: {path: {{ quote $kubelet }}, type: Directory}}
        - {name: plugin, hostPath: {path: {{ quote $plugin }}, type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: "{{ $kubelet }}/plugins_registry", type: Directory}}
        {{- if $seLinux }}
        - {name: selinux, hostPath: {path: /etc/selinux, type: Directory}}
        - {name: sysfs, hostPath: {path: /sys/fs, type: Directory}}
        {{- end }}
