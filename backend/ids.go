package backend

import "fmt"

// VolumeID identifies a volume. It stays the same after a rename and in the recycle bin, and is
// never reused. A snapshot has an id of its own: see VolumeID.At.
type VolumeID uint64

// A snapshot's id has its version above the id of the volume.
const (
	versionShift = 40
	// MaxVersion bounds the snapshots that a volume can have in its life.
	MaxVersion = 1<<23 - 1
)

// At returns the id of the snapshot that shows the volume as of a version, from 1. Reads with it
// see that version; it cannot be written.
func (id VolumeID) At(version uint32) VolumeID { return id | VolumeID(version)<<versionShift }

// Split returns the volume that id belongs to, and the version if it is a snapshot's id, else 0.
func (id VolumeID) Split() (volume VolumeID, version uint32) {
	return id & (1<<versionShift - 1), uint32(id >> versionShift)
}

// Precedes says whether id is a snapshot, and view its volume or a newer snapshot of that.
func (id VolumeID) Precedes(view VolumeID) bool {
	volume, version := id.Split()
	of, newer := view.Split()
	return volume == of && version != 0 && (newer == 0 || newer > version)
}

// SegmentIndex is the position of a segment in a volume, from 0.
type SegmentIndex uint32

// ChunkID identifies a chunk in the cluster. It is never reused, so that a late message for a
// deleted chunk cannot change a new one.
type ChunkID uint64

// CopysetID identifies a copyset.
type CopysetID uint32

// Epoch counts the opens of a volume. The open with the largest epoch owns the volume.
type Epoch uint64

// PurgedEpoch fences all opens of a volume that was purged while its snapshots still serve clones. No open gets it.
const PurgedEpoch = 1<<64 - 2

// ServerID identifies a chunkserver, from 1. It never changes; 0 is none.
type ServerID uint32

// SessionID identifies an open of a volume in all of the cluster. It is never reused.
type SessionID uint64

// Copyset is a group of chunkservers that have replicas of the same chunks.
type Copyset struct {
	ID CopysetID
	// Peers in the order of placement.
	Peers []ServerID
}

func (id VolumeID) String() string {
	if volume, version := id.Split(); version != 0 && version <= MaxVersion {
		return fmt.Sprintf("version %d of volume %d", version, uint64(volume))
	}
	return fmt.Sprintf("volume %d", uint64(id))
}
func (id ChunkID) String() string   { return fmt.Sprintf("chunk %#x", uint64(id)) }
func (id CopysetID) String() string { return fmt.Sprintf("copyset %d", uint32(id)) }
func (id ServerID) String() string  { return fmt.Sprintf("chunkserver %d", uint32(id)) }

// Name is the chunkserver's name in commands, such as cs2; "" for none.
func (id ServerID) Name() string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf("cs%d", uint32(id))
}

// ChunkRef is a chunk, its copyset and its size. Size is the ChunkSize of the volume's geometry.
// Every operation carries it, because the first write to a chunk creates it.
type ChunkRef struct {
	ID      ChunkID
	Copyset CopysetID
	Size    int64
}

// OwnedChunk is a chunk that chunkservers have, with the volume that it was written for.
type OwnedChunk struct {
	ChunkRef
	Volume VolumeID
}

// Segment is the unit of allocation: the chunks for Geometry.SegmentSize bytes of a volume, in
// order of their offsets without striping. Only a move to another pool replaces its chunks.
type Segment struct {
	Index  SegmentIndex
	Chunks []ChunkRef
}

// Extent is a range of Length bytes that are all allocated, or all in a hole, which reads as zeros.
type Extent struct {
	Length int64
	Hole   bool
}

// AppendExtent appends an extent to exts, or extends the last one if both are of the same kind. It
// ignores an extent without length.
func AppendExtent(exts []Extent, length int64, hole bool) []Extent {
	if length <= 0 {
		return exts
	}
	if n := len(exts); n > 0 && exts[n-1].Hole == hole {
		exts[n-1].Length += length
		return exts
	}
	return append(exts, Extent{Length: length, Hole: hole})
}
