apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: csi.curve-nbd}
spec:
  attachRequired: false # a volume's lease keeps a second node out
  fsGroupPolicy: File
  seLinuxMount: {{ dig "seLinuxMount" false .Values.AsMap }}
{{- with .Values.storageClass }}{{ if .name }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote .name }}
  annotations: {storageclass.kubernetes.io/is-default-class: {{ quote .default }}}
provisioner: csi.curve-nbd
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy }}
{{- with .mountOptions }}
mountOptions: {{ toJson . }}
{{- end }}
{{- with .parameters }}
{{- if and (eq (toString .encrypted) "true") (not (hasKey . "csi.storage.k8s.io/node-stage-secret-name")) }}
  {{- fail "storageClass.parameters: encrypted needs csi.storage.k8s.io/node-stage-secret-name and -namespace" }}
{{- end }}
parameters: {{ include "curve.strings" . }}
{{- end }}
{{- if include "curve.snapshots" $ }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote .name }}
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"} # for this driver only
driver: csi.curve-nbd
deletionPolicy: Delete
{{- end }}
{{- if include "curve.groupSnapshots" $ }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata: {name: {{ quote .name }}}
driver: csi.curve-nbd
deletionPolicy: Delete
{{- end }}
{{- end }}{{ end }}
