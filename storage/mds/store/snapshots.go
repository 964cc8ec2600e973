package store

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	snapshotVersion   = 1
	maxSnapshotRecord = 4096 // bytes
	maxSnapshotName   = 100  // bytes
)

// Snapshot is what is stored about a snapshot of a volume.
type Snapshot struct {
	Volume backend.VolumeID `json:"volume"`
	// Version is the version of the volume that the snapshot shows.
	Version uint32 `json:"version"`
	Name    string `json:"name"`
	// Size is that of the volume at the time, in bytes.
	Size int64 `json:"size"`
	// Creating says that the snapshot is not complete. If its creator dies, it is discarded.
	Creating  bool  `json:"creating,omitempty"`
	CreatedAt int64 `json:"created_at"` // Unix time in nanoseconds
	// Clones counts the volumes whose Origin it is. Hidden says that users do not see it, for example because it was
	// removed and stays only for its clones.
	Clones int  `json:"clones,omitempty"`
	Hidden bool `json:"hidden,omitempty"`
	// Removed says that the snapshot is gone, but that the holders of its chunks may not know that yet.
	Removed bool `json:"removed,omitempty"`
	// LockEnd is the Uptime at which its lock ends, 0 if it never had one.
	LockEnd time.Duration `json:"lock_end,omitempty"`

	// The rest is for a cluster.

	// LastChunk is the last chunk id that was issued before the snapshot. Segments with a higher Birth are newer.
	LastChunk backend.ChunkID `json:"last_chunk,omitempty"`
	// Request is the id of the request that made it, in hex.
	Request string `json:"request,omitempty"`
	// Pins counts the copies of a move that need it, and keep it as clones do. Transient says that a move has made it.
	Pins      int  `json:"pins,omitempty"`
	Transient bool `json:"transient,omitempty"`
}

// Drop hides the snapshot if a clone or a move needs it, and otherwise marks it as removed.
func (s *Snapshot) Drop() {
	s.Hidden = s.Clones > 0 || s.Pins > 0
	s.Removed = s.Removed || !s.Hidden
}

// Named reports whether users see the snapshot.
func (s *Snapshot) Named() bool { return s.Ready() && !s.Hidden }

// Ready reports whether the snapshot can be read.
func (s *Snapshot) Ready() bool { return !s.Creating && !s.Removed }

// CheckSnapshotName reports, as ErrInvalid, why a snapshot cannot have a name.
func CheckSnapshotName(name string) error {
	err := checkPath(name)
	switch {
	case name == "":
		return fmt.Errorf("%w: snapshot name is empty: write VOLUME@SNAPSHOT", backend.ErrInvalid)
	case len(name) > maxSnapshotName:
		return fmt.Errorf("%w: snapshot name of %d bytes: at most %d", backend.ErrInvalid, len(name), maxSnapshotName)
	case err != nil:
		return fmt.Errorf("%w: snapshot name %w", backend.ErrInvalid, err)
	case strings.Contains(name, "/"):
		return fmt.Errorf("%w: snapshot name %q: no '/' after the '@'", backend.ErrInvalid, name)
	}
	return nil
}

func (s *Snapshot) check() error {
	if s.Volume == 0 || s.Version == 0 || s.Version > backend.MaxVersion || s.Size <= 0 {
		return fmt.Errorf("volume %d, version %d, size %d", s.Volume, s.Version, s.Size)
	}
	return CheckSnapshotName(s.Name)
}

// Info describes a snapshot of v to users.
func (s *Snapshot) Info(v *Volume) backend.VolumeInfo {
	source, sourceName := v.Origin.sourceOf(s.Version)
	return backend.VolumeInfo{
		ID: v.ID.At(s.Version), Name: v.Name + "@" + s.Name, Size: s.Size, Geometry: v.Geometry, QoS: v.QoS,
		State: backend.VolumeSnapshot, CreatedAt: time.Unix(0, s.CreatedAt).UTC(),
		Source: source, SourceName: sourceName, Clones: s.Clones, Pool: v.Pool, WrappedKey: v.WrappedKey,
	}
}

func snapshotKey(id backend.VolumeID, version uint32) []byte {
	return binary.BigEndian.AppendUint32(snapshotsKey(id), version)
}

func snapshotsKey(id backend.VolumeID) []byte {
	return binary.BigEndian.AppendUint64([]byte{keySnapshot}, uint64(id))
}

func (s *Snapshot) encode() ([]byte, error) {
	body, err := json.Marshal(s)
	if err != nil {
		return nil, fmt.Errorf("encode snapshot %q: %w", s.Name, err)
	}
	return append([]byte{snapshotVersion}, body...), nil
}

func decodeSnapshot(b []byte) (Snapshot, error) {
	var s Snapshot
	if err := decodeJSON(b, snapshotVersion, maxSnapshotRecord, "snapshot", &s); err != nil {
		return Snapshot{}, err
	}
	if err := s.check(); err != nil {
		return Snapshot{}, fmt.Errorf("%w: snapshot record: %w", errDamaged, err)
	}
	return s, nil
}

// SnapshotsOf returns the snapshots of a volume, oldest first.
func SnapshotsOf(tx Txn, id backend.VolumeID) (snapshots []Snapshot, err error) {
	return scanAll(tx, snapshotsKey(id), decodeSnapshot)
}

// HasSnapshots reports whether SnapshotsOf would return any.
func HasSnapshots(tx Txn, id backend.VolumeID) (has bool, err error) {
	err = tx.Scan(snapshotsKey(id), nil, func(_, _ []byte) (bool, error) {
		has = true
		return false, nil
	})
	return has, err
}

// GetSnapshot returns the snapshot of an id and its volume, or backend.ErrNotFound.
func GetSnapshot(tx Txn, id backend.VolumeID) (*Volume, *Snapshot, error) {
	b, err := tx.Get(snapshotKey(id.Split()))
	if err != nil {
		return nil, nil, err
	}
	if b == nil {
		return nil, nil, fmt.Errorf("%w: no %v", backend.ErrNotFound, id)
	}
	s, err := decodeSnapshot(b)
	if err != nil {
		return nil, nil, err
	}
	v, err := GetVolume(tx, s.Volume)
	return v, &s, err
}

// PutSnapshot stores a snapshot.
func PutSnapshot(tx Txn, s *Snapshot) error {
	b, err := s.encode()
	if err != nil {
		return err
	}
	notify(tx, observer.SnapshotChanged, s)
	return tx.Put(snapshotKey(s.Volume, s.Version), b)
}

// DeleteSnapshot deletes a snapshot.
func DeleteSnapshot(tx Txn, s *Snapshot) error {
	notify(tx, observer.SnapshotChanged, s)
	return tx.Delete(snapshotKey(s.Volume, s.Version))
}

// CountSnapshots returns how many snapshots are stored of a volume, in any state. It decodes none.
func CountSnapshots(tx Txn, id backend.VolumeID) (n int, err error) {
	err = tx.Scan(snapshotsKey(id), nil, func(_, _ []byte) (bool, error) {
		n++
		return true, nil
	})
	return n, err
}

// ClaimForSnapshots raises the layout version, so that programs without snapshots refuse the metadata. It returns
// ErrNotSupported on a cluster, where the copysets guard snapshots.
func ClaimForSnapshots(tx Txn) error {
	layout, err := tx.Get([]byte(keyFormat))
	switch {
	case err != nil:
		return err
	case len(layout) == 1 && layout[0] == layoutMachine:
		return tx.Put([]byte(keyFormat), []byte{layoutSnapshots})
	case len(layout) == 1 && layout[0] == layoutSnapshots:
		return nil
	}
	return fmt.Errorf("%w: the metadata are those of a cluster", backend.ErrNotSupported)
}
