{{- define "curve.hook" -}}
name: curve-nbd-certificates
labels: {{ include "curve.labels" "certificates" }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ quote . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- $found := list }}
{{- range list "mds" "chunkserver" "gateway" }}
  {{- if lookup "v1" "Secret" $.Release.Namespace (print "curve-nbd-" .) }}{{ $found = append $found . }}{{ end }}
{{- end }}
{{- if and .Values.cluster.nodes (lt (len $found) 3) }}
{{- if and (not (has "mds" $found)) (or $found (lookup "v1" "ConfigMap" .Release.Namespace "curve-nbd-cluster")) }}
  {{- fail (printf "the Secret curve-nbd-mds is gone, and a new authority would lock the servers out: create it from ca-cert.pem and ca-key.pem in %s/mds/tls on the first node" .Values.cluster.dataDir) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "curve.hook" 0 | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "curve.hook" 0 | nindent 2 }}
rules: [{apiGroups: [""], resources: [secrets], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "curve.hook" 1 | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: curve-nbd-certificates}
subjects: [{kind: ServiceAccount, name: curve-nbd-certificates, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "curve.hook" 2 | nindent 2 }}
spec:
  backoffLimit: 2
  template:
    metadata: {labels: {{ include "curve.labels" "certificates" }}}
    spec:
      {{- include "curve.pod" . | nindent 6 }}
      serviceAccountName: curve-nbd-certificates
      restartPolicy: Never
      nodeSelector: {{ include "curve.strings" .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext: {{ include "curve.user" . }}
      containers:
        - name: certificates
          {{- include "curve.image" . | nindent 10 }}
          command: [sh, -c, {{ .Files.Get "files/certificates.sh" | quote }}]
          securityContext: {{ include "curve.confined" . }}
          volumeMounts: [{name: secret, mountPath: /secret}, {name: tmp, mountPath: /tmp}]
      volumes:
        - {name: secret, secret: {secretName: curve-nbd-mds, optional: true}}
        - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
