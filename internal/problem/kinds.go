package problem

import (
	"maps"
	"slices"
)

// Kind is the stable name of a cause. docs/reference/problems.md gives the meaning and the remedy of each.
type Kind string

// Kinds of the cluster and its servers.
const (
	ClusterDown            Kind = "cluster-down"
	MachineDown            Kind = "machine-down"
	NoMDS                  Kind = "no-mds"
	MDSDown                Kind = "mds-down"
	MDSNoVote              Kind = "mds-no-vote"
	MDSDiverged            Kind = "mds-diverged"
	MetadataLost           Kind = "metadata-lost"
	MetadataRestored       Kind = "metadata-restored"
	MetadataBackupFailing  Kind = "metadata-backup-failing"
	StoreKeyMissing        Kind = "store-key-missing"
	VolumeKeyMissing       Kind = "volume-key-missing"
	ChunkserverDown        Kind = "chunkserver-down"
	ChunkserverLate        Kind = "chunkserver-late"
	ChunkserverUnknown     Kind = "chunkserver-unknown"
	ChunkserverUnheard     Kind = "chunkserver-unheard"
	ChunkserverUnreachable Kind = "chunkserver-unreachable"
	Maintenance            Kind = "maintenance"
	Retiring               Kind = "retiring"
	RepairPaused           Kind = "repair-paused"
	ServerFailed           Kind = "server-failed"
	GatewayDown            Kind = "gateway-down"
	GatewayNotServing      Kind = "gateway-not-serving"
	PortalGroupShared      Kind = "portal-group-shared"
	PathStandby            Kind = "path-standby"
	ClockSkew              Kind = "clock-skew"
)

// Kinds of disks and of the data on them.
const (
	DiskFailing    Kind = "disk-failing"
	DiskHung       Kind = "disk-hung"
	DiskSlow       Kind = "disk-slow"
	DiskFull       Kind = "disk-full"
	DiskNearlyFull Kind = "disk-nearly-full"
	DiskReadOnly   Kind = "disk-read-only"
	StorageFull    Kind = "storage-full"
	DamageFound    Kind = "damage-found"
	DataAwaited    Kind = "data-awaited"
	DataLost       Kind = "data-lost"
)

// Kinds of copysets and their replicas.
const (
	NoCopysets       Kind = "no-copysets"
	NoQuorum         Kind = "no-quorum"
	NoLeader         Kind = "no-leader"
	LeaderUnheard    Kind = "leader-unheard"
	CopysetFull      Kind = "copyset-full"
	CopysetStalled   Kind = "copyset-stalled"
	OneReplica       Kind = "one-replica"
	ReplicasTogether Kind = "replicas-together"
	ReplicaBehind    Kind = "replica-behind"
	ReplicaFailed    Kind = "replica-failed"
	WritesStuck      Kind = "writes-stuck"
)

// Kinds of volumes and their backups.
const (
	VolumeStalled    Kind = "volume-stalled"
	VolumeErrors     Kind = "volume-errors"
	VolumeLost       Kind = "volume-lost"
	ClientOutdated   Kind = "client-outdated"
	VolumeIncomplete Kind = "volume-incomplete"
	VolumeUnmapped   Kind = "volume-unmapped"
	SwapOnVolume     Kind = "swap-on-volume"
	VhostFailing     Kind = "vhost-failing"
	SourceAway       Kind = "source-away"
	SnapshotsFailing Kind = "snapshots-failing"
	BackupFailing    Kind = "backup-failing"
	BackupPlaceHung  Kind = "backup-place-hung"
	BackupUnlocked   Kind = "backup-unlocked"
	MirrorBehind     Kind = "mirror-behind"
	MirrorFailing    Kind = "mirror-failing"
	MirrorStopped    Kind = "mirror-stopped"
	CurveBSRefusal   Kind = "curvebs-refusal"
	CurveBSShared    Kind = "curvebs-shared"
	CurveBSFenceGap  Kind = "curvebs-fence-gap"
)

// Kinds of certificates.
const (
	CertificateExpiring Kind = "certificate-expiring"
	CertificateExpired  Kind = "certificate-expired"
	CertificateRefused  Kind = "certificate-refused"
	CertificateUnusable Kind = "certificate-unusable"
	AuthorityOutdated   Kind = "authority-outdated"
	RevocationsOutdated Kind = "revocations-outdated"
)

const (
	// ViewStale means that a gateway cannot renew the figures that it shows.
	ViewStale Kind = "view-stale"
	// Unclassified is trouble that is described only in words.
	Unclassified Kind = "unclassified"
)

// bySeverity lists every kind once.
var bySeverity = map[Severity][]Kind{
	Outage: {
		ClusterDown, NoMDS, MetadataLost, VolumeKeyMissing, DiskReadOnly, DataAwaited, DataLost, NoCopysets, NoQuorum, NoLeader, CopysetFull, CopysetStalled,
		VolumeStalled, VolumeErrors, VolumeLost, ClientOutdated, VolumeUnmapped, SourceAway, CurveBSRefusal,
	},
	Degraded: {
		MachineDown, MDSDown, MDSNoVote, MDSDiverged, MetadataRestored, MetadataBackupFailing, StoreKeyMissing,
		ChunkserverDown, ChunkserverLate, ChunkserverUnknown, ChunkserverUnheard, ChunkserverUnreachable, RepairPaused, ServerFailed,
		GatewayDown, GatewayNotServing, PortalGroupShared, PathStandby, ClockSkew,
		DiskFailing, DiskHung, DiskSlow, DiskFull, DiskNearlyFull, StorageFull, DamageFound,
		LeaderUnheard, OneReplica, ReplicasTogether, ReplicaBehind, ReplicaFailed, WritesStuck,
		VolumeIncomplete, SwapOnVolume, VhostFailing, SnapshotsFailing, BackupFailing, BackupPlaceHung, BackupUnlocked, MirrorBehind, MirrorFailing, MirrorStopped, CurveBSShared, CurveBSFenceGap,
		CertificateExpiring, CertificateExpired, CertificateRefused, CertificateUnusable, AuthorityOutdated, RevocationsOutdated, ViewStale, Unclassified,
	},
	Planned: {Maintenance, Retiring},
}

// Kinds lists the kinds that this release knows, by name. A server of a later release may report others.
func Kinds() []Kind {
	all := slices.Concat(slices.Collect(maps.Values(bySeverity))...)
	slices.Sort(all)
	return all
}

// Severity returns the severity of problems of a kind. It is Degraded for a kind that this release does not know.
func (k Kind) Severity() Severity {
	for severity, kinds := range bySeverity {
		if slices.Contains(kinds, k) {
			return severity
		}
	}
	return Degraded
}
