{{- if and .Values.cluster.nodes (dig "cluster" "markNodes" true .Values.AsMap) }}
{{- $cluster := include "curve.cluster" . | fromJson }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ include "curve.hook" (list "nodes" "post" 0) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{ include "curve.hook" (list "nodes" "post" 0) }}
rules: [{apiGroups: [""], resources: [nodes], verbs: [patch], resourceNames: {{ concat $cluster.chunkserver .Values.cluster.retired | toJson }}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{ include "curve.hook" (list "nodes" "post" 1) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: curve-nbd-nodes}
subjects: [{kind: ServiceAccount, name: curve-nbd-nodes, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: Job
metadata: {{ include "curve.hook" (list "nodes" "post" 2) }}
spec:
  backoffLimit: 2
  template:
    metadata: {labels: {{ include "curve.labels" "nodes" }}}
    spec:
      {{- include "curve.pod" . | nindent 6 }}
      serviceAccountName: curve-nbd-nodes
      restartPolicy: Never
      nodeSelector: {{ include "curve.strings" .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext: {{ include "curve.user" . }}
      containers:
        - name: nodes
          {{- include "curve.image" . | nindent 10 }}
          command: [sh, -fc, {{ print (.Files.Get "files/api.sh") (.Files.Get "files/nodes.sh") | quote }}]
          env:
            - {name: NODES, value: {{ join " " $cluster.chunkserver | quote }}}
            - {name: RETIRED, value: {{ join " " .Values.cluster.retired | quote }}}
          securityContext: {{ include "curve.confined" . }}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {medium: Memory}}]
{{- end }}
