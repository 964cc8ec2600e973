{{- if include "curve.changes" . }}
{{- $host := print "curve-nbd-snapshot-metadata." .Release.Namespace ".svc" }}
{{- $tls := dig "data" dict (lookup "v1" "Secret" .Release.Namespace "curve-nbd-snapshot-metadata") }}
{{- if not $tls }}
  {{- $ca := genCA "curve-nbd snapshot metadata" 3650 }}{{ $own := genSignedCert $host nil (list $host) 3650 $ca }}
  {{- $tls = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata: {{ include "curve.metadata" "snapshot-metadata" }}
type: kubernetes.io/tls
data: {{ toJson $tls }}
---
apiVersion: v1
kind: Service
metadata: {{ include "curve.metadata" "snapshot-metadata" }}
spec:
  selector: {{ include "curve.labels" "controller" }}
  ports: [{name: grpc, port: 50051}]
---
apiVersion: cbt.storage.k8s.io/v1beta1
kind: SnapshotMetadataService
metadata: {name: csi.curve-nbd}
spec: {address: "{{ $host }}:50051", audience: csi.curve-nbd, caCert: {{ get $tls "ca.crt" }}}
{{- end }}
