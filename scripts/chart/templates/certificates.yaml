{{- $found := list }}
{{- range list "mds" "chunkserver" "gateway" "store-key" }}
  {{- if lookup "v1" "Secret" $.Release.Namespace (print "curve-nbd-" .) }}{{ $found = append $found . }}{{ end }}
{{- end }}
{{- $new := not (lookup "v1" "ConfigMap" .Release.Namespace "curve-nbd-cluster") }}
{{- if and .Values.cluster.nodes (or $new (lt (len $found) 4)) }}
{{- $cluster := include "curve.cluster" . | fromJson }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ include "curve.hook" (list "certificates" "pre" 0) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ include "curve.hook" (list "certificates" "pre" 0) }}
rules: [{apiGroups: [""], resources: [secrets], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ include "curve.hook" (list "certificates" "pre" 1) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: curve-nbd-certificates}
subjects: [{kind: ServiceAccount, name: curve-nbd-certificates, namespace: {{ quote .Release.Namespace }}}]
{{- range $i, $node := reverse $cluster.mds }}
{{- $last := eq (add1 $i) (len $cluster.mds) }}
---
apiVersion: batch/v1
kind: Job
metadata: {{ include "curve.hook" (list (ternary "certificates" (print "certificates-" $i) $last) "pre" (add 2 $i)) }}
spec:
  backoffLimit: 2
  template:
    metadata: {labels: {{ include "curve.labels" "certificates" }}}
    spec:
      {{- include "curve.pod" $ | nindent 6 }}
      serviceAccountName: curve-nbd-certificates
      restartPolicy: Never
      nodeName: {{ quote $node }}
      tolerations: [{operator: Exists}]
      securityContext: {{ include "curve.userOnHost" $ }}
      initContainers: {{- include "curve.disk" (list $ (list "mds" "chunkserver")) | nindent 8 }}
      containers:
        - name: certificates
          {{- include "curve.image" $ | nindent 10 }}
          command: [sh, -c, {{ print ($.Files.Get "files/api.sh") ($.Files.Get "files/certificates.sh") | quote }}]
          env:
            - {name: LAST, value: {{ quote $last }}}
            - {name: MAY_FOUND, value: {{ quote $new }}}
            - {name: CHART_DATA_DIR, value: {{ quote $cluster.dataDir }}}
          securityContext: {{ include "curve.confined" $ }}
          volumeMounts:
            - {name: mds, mountPath: /data/mds}
            - {name: chunkserver, mountPath: /data/chunkserver, readOnly: true}
            - {name: secret, mountPath: /secret}
            - {name: tmp, mountPath: /tmp}
      volumes:
        {{- include "curve.diskVolumes" (list $ (list "mds" "chunkserver")) | nindent 8 }}
        - {name: secret, secret: {secretName: curve-nbd-mds, optional: true}}
        - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
{{- end }}
