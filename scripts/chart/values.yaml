# Set one of cluster.nodes, mds and curvebs. See docs/guide/kubernetes.md.

cluster:
  # The nodes that store the data, each as NAME or NAME=IP. The first three also run an MDS.
  nodes: []
  # Nodes that may leave that list, because the cluster has retired their servers.
  retired: []
  # The directory on each of these nodes. Mount a disk there.
  dataDir: /var/lib/curve-nbd-cluster
  # The zone of a node, as NAME: ZONE. The default is its label topology.kubernetes.io/zone, or else its name.
  zones: {}
  # Annotate these nodes, so that the cluster autoscaler and Karpenter do not remove them.
  markNodes: true
  mdsArgs: []
  chunkserverArgs: []

# HOST:PORT of each MDS of an existing cluster. It needs gateway.secret.
mds: []
# HOST:PORT of each MDS of a CurveBS cluster. It needs --curve-user in gateway.args.
curvebs: []

gateway:
  # A Secret with the files of `curve-nbd cert server NAME --role gateway`. Gateways find its files in /tmp/secret.
  secret: ""
  # More options of `curve-nbd serve`.
  args: []
  # Set ClusterFirstWithHostNet if mds or curvebs names a Service.
  dnsPolicy: Default

# Volumes are called DIRECTORY/NAMESPACE.CLAIM-HASH. Kubernetes clusters that share storage each need their own.
directory: csi

storageClass:
  # Also names the classes of snapshots. "" creates no classes.
  name: curve-nbd
  default: false
  reclaimPolicy: Delete
  mountOptions: []
  # Kubernetes cannot change these or reclaimPolicy: delete the StorageClass before such an upgrade. Its volumes stay.
  parameters: {}

image: localhost/curve-nbd:latest
imagePullPolicy: IfNotPresent
# Each as {name: SECRET}.
imagePullSecrets: []
sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
  snapshotMetadata: registry.k8s.io/sig-storage/csi-snapshot-metadata:v1.1.0
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.18.0

# The --root-dir of kubelet, and not a link to it. MicroK8s has /var/snap/microk8s/common/var/lib/kubelet, and k0s has
# /var/lib/k0s/kubelet.
kubeletDir: /var/lib/kubelet
# For nodes with SELinux: kubelet labels a volume with a mount option, rather than each of its files.
seLinuxMount: false

metrics:
  # Serve /metrics on the network, with a Service for each kind of pod, and a ServiceMonitor if its CRD is there.
  enabled: false
  # The labels by which your Prometheus selects ServiceMonitors.
  monitorLabels: {}

# The nodes whose pods can use volumes.
nodeSelector: {kubernetes.io/os: linux}
# For the controller and the Job that marks the nodes. The other pods tolerate all taints.
tolerations: []

resources:
  gateway: {requests: {cpu: 100m, memory: 256Mi}}
  driver: {requests: {cpu: 10m, memory: 32Mi}}
  sidecar: {requests: {cpu: 10m, memory: 32Mi}}
  mds: {requests: {cpu: 50m, memory: 128Mi}}
  chunkserver: {requests: {cpu: 100m, memory: 512Mi}}
