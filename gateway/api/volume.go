package api

import "github.com/opencurve/curve-nbd/backend"

// Volume is a volume.
type Volume struct {
	Name        string `json:"name"`
	ID          uint64 `json:"id"`
	SizeBytes   int64  `json:"size_bytes"`
	BlockSize   int64  `json:"block_size"`
	ChunkSize   int64  `json:"chunk_size"`
	SegmentSize int64  `json:"segment_size"`
	StripeUnit  int64  `json:"stripe_unit"`
	StripeCount int64  `json:"stripe_count"`
	// AllocatedBytes is the disk space it takes; nil if nobody has asked for it.
	AllocatedBytes *int64 `json:"allocated_bytes,omitempty"`
	Epoch          uint64 `json:"epoch"`
	State          string `json:"state"`
	Owner          string `json:"owner"`
	IOPS           int64  `json:"iops"`
	IOPSBurst      int64  `json:"iops_burst"`
	BPS            int64  `json:"bps"`
	BPSBurst       int64  `json:"bps_burst"`
	CreatedAt      string `json:"created_at"`
	RecycledAt     string `json:"recycled_at,omitempty"`
	// Purged says that a volume in the recycle bin cannot be recovered.
	Purged bool `json:"purged,omitempty"`
	// Source is the snapshot that a clone reads from, under the name that it had then.
	Source string `json:"source,omitempty"`
	// Restoring: Source is a backup, which is not copied completely.
	Restoring bool `json:"restoring,omitempty"`
	// Importing says that Source is an NBD export, which is not copied completely.
	Importing bool `json:"importing,omitempty"`
	// Bookmark says that a snapshot on CurveBS has no data, and only tells what has changed since.
	Bookmark bool `json:"bookmark,omitempty"`
	// LockedUntil is when the lock of a snapshot ends, or the last one among those of a volume.
	LockedUntil string `json:"locked_until,omitempty"`
	// Clones counts the clones that read from it, or from its snapshots.
	Clones int `json:"clones,omitempty"`
	// Encrypted says that what is written to it is stored encrypted. Its Source may be plain.
	Encrypted bool `json:"encrypted,omitempty"`
	// Pool is left out for the default pool. MovingFrom names the former pool until a move has ended.
	Pool       string `json:"pool,omitempty"`
	MovingFrom string `json:"moving_from,omitempty"`
	// AlsoAttached names, in `volume list` and `volume info`, the gateways besides Owner at which it has clients.
	AlsoAttached string `json:"also_attached,omitempty"`
	// Mirror describes its mirror, in `volume info` and on the page.
	Mirror *Mirror `json:"mirror,omitempty"`
}

// VolumeOf describes a volume.
func VolumeOf(v backend.VolumeInfo) Volume {
	return Volume{
		Name: v.Name, ID: uint64(v.ID),
		SizeBytes: v.Size, BlockSize: v.Geometry.BlockSize,
		ChunkSize: v.Geometry.ChunkSize, SegmentSize: v.Geometry.SegmentSize,
		StripeUnit: v.Geometry.StripeUnit, StripeCount: v.Geometry.StripeCount,
		Epoch: uint64(v.Epoch), State: string(v.State), Owner: v.Owner,
		IOPS: v.QoS.IOPS, IOPSBurst: v.QoS.IOPSBurst, BPS: v.QoS.BPS, BPSBurst: v.QoS.BPSBurst,
		CreatedAt: timeText(v.CreatedAt), RecycledAt: timeText(v.RecycledAt), Source: v.SourceName, Clones: v.Clones, Bookmark: v.Bookmark, Purged: v.Purged,
		Restoring: v.Source == backend.FromBackup && !v.Importing(), Importing: v.Importing(), Pool: v.Pool, MovingFrom: v.MovingFrom,
		Encrypted: v.Encrypted(), LockedUntil: timeText(v.LockedUntil),
	}
}

// VolumesOf describes volumes.
func VolumesOf(vs []backend.VolumeInfo) []Volume { return each(vs, VolumeOf) }

// Usage is the disk space that a volume takes.
type Usage struct {
	Name           string `json:"name"`
	SizeBytes      int64  `json:"size_bytes"`
	AllocatedBytes int64  `json:"allocated_bytes"`
}

// Diff is what has changed between a snapshot and a later one, or its volume.
type Diff struct {
	From         string  `json:"from"`
	To           string  `json:"to"`
	ChangedBytes int64   `json:"changed_bytes"`
	Ranges       []Range `json:"ranges"`
}

// Range is bytes of a volume.
type Range struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}
