package state

import (
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A volume that moves here from another pool brings snapshots in which this copyset took no part. An adoption adds such a
// snapshot to the versions of the volume, and grafts then write its blocks into the layer that it shows.
//
// Once a snapshot is removed, that layer may get newer data, so a late graft must not find the snapshot again. An
// adoption therefore names the Versions.Serial that was read before the MDS confirmed that the snapshot still exists,
// and has no effect if the serial has changed since.
//
// The body of an adoption is snapshot u64, serial u64. That of a graft:
//
//	 0  snapshot   u64
//	 8  chunk id   u64
//	16  chunk size u32
//	20  offset     u32
//	24  length     u32
//	28  data, unless it is a hole
const adoptionSize, graftHeaderSize = 16, 28

// EncodeAdoption returns a command of KindAdopt.
func EncodeAdoption(snapshot backend.VolumeID, serial uint64) []byte {
	return le.AppendUint64(le.AppendUint64(NewCommand(adoptionSize), uint64(snapshot)), serial)
}

// Adoption decodes a command of KindAdopt.
func (c *Command) Adoption() (snapshot backend.VolumeID, serial uint64, _ error) {
	if c.Count != 0 || len(c.Body) != adoptionSize {
		return 0, 0, badCommand("adoption of count %d and %d bytes", c.Count, len(c.Body))
	}
	snapshot = backend.VolumeID(le.Uint64(c.Body))
	return snapshot, le.Uint64(c.Body[8:]), backend.CheckSnapshotID(snapshot)
}

// EncodeGraft returns a command of KindGraft.
func EncodeGraft(g backend.Graft) []byte {
	data := le.AppendUint64(le.AppendUint64(NewCommand(graftHeaderSize+len(g.Data)), uint64(g.Snapshot)), uint64(g.Chunk.ID))
	for _, n := range []int64{g.Chunk.Size, g.Off, g.Len} {
		data = le.AppendUint32(data, uint32(n))
	}
	return append(data, g.Data...)
}

// Graft decodes a command of KindGraft. Its data refers to the command.
func (c *Command) Graft() (g backend.Graft, _ error) {
	b := c.Body
	if c.Count != 0 || len(b) < graftHeaderSize {
		return g, badCommand("graft of count %d and %d bytes", c.Count, len(b))
	}
	g.Snapshot, g.Chunk.ID, g.Data = backend.VolumeID(le.Uint64(b)), backend.ChunkID(le.Uint64(b[8:])), b[graftHeaderSize:]
	g.Chunk.Size, g.Off, g.Len = int64(le.Uint32(b[16:])), int64(le.Uint32(b[20:])), int64(le.Uint32(b[24:]))
	return g, g.Check()
}

func (m *Machine) applyAdoption(snapshot backend.VolumeID, serial uint64) error {
	volume, version := snapshot.Split()
	v, _ := m.Layers.VersionsOf(volume)
	switch i, has := slices.BinarySearch(v.snapshots, version); {
	case m.Volumes.EpochOf(volume) == DeletedEpoch:
		return m.StaleEpoch(volume, 0)
	case len(v.snapshots) >= maxLiveSnapshots-1:
		return fmt.Errorf("%w: %v has too many snapshots here", backend.ErrInvalid, volume)
	case !has && v.Serial == serial:
		v.snapshots, v.Serial = slices.Insert(slices.Clone(v.snapshots), i, version), serial+1
		if version >= v.Newest {
			v.Newest, v.Prepared = version, false
		}
		m.Layers.SetVersions(volume, v)
	}
	return nil
}

func (m *Machine) applyGraft(w *Writes, g backend.Graft) error {
	volume, version := g.Snapshot.Split()
	op := backend.Op{Kind: backend.OpTrim, Volume: volume, Epoch: StoreEpoch, Chunk: g.Chunk, Off: g.Off, Len: g.Len}
	op.Chunk.Copyset = m.id
	if len(g.Data) > 0 {
		op.Kind, op.Data = backend.OpWrite, g.Data
	}
	v, _ := m.Layers.VersionsOf(volume)
	if _, exists := m.Chunks.Get(g.Chunk.ID); !v.Has(version) || m.IsFenced(g.Chunk.ID) || exists && !m.IsChunkOf(&op) {
		return fmt.Errorf("%w: the copy of %v in %v was given up", backend.ErrConflict, g.Snapshot, g.Chunk.ID)
	}
	m.ensureChunk(w, volume, op.Chunk)
	m.addAtHome(w, m.Layers.get(g.Chunk.ID).spanOf(v, version), op)
	return nil
}
