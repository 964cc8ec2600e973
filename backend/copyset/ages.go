package copyset

import (
	"io"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/internal/state"
	"github.com/opencurve/curve-nbd/backend/disk"
)

// A raft snapshot also says which chunk files there were, and how old, so that a file that is
// missing or an old copy is noticed (chunkstore.Expect). That is true of this replica only. So it is
// in the snapshot's file, but not in the state that others get. It follows the sum; integers are
// little endian:
//
//	 0  magic    8 bytes "CurveAgs"
//	 8  version  u32  1
//	12  bytes    u32  of the list
//	16  list: the number of chunks, then for each the difference to the id before, and the age of
//	    its file; all uvarints
//	..  sum      u32  crc32c of all before
//
// Release 1 ignores it, and writes none.
const (
	agesMagic      = "CurveAgs"
	agesVersion    = 1
	agesHeaderSize = 16
	maxAgesBytes   = state.MaxChunks * 16
)

type chunkAge struct {
	id  backend.ChunkID
	age uint64
}

// encodeAges encodes the ages of the chunk files. Call it between two waves.
func (c *core) encodeAges(chunks *state.Chunks) *state.Encoder {
	var ages []chunkAge
	for _, id := range chunks.Ids() {
		if age, exists := c.store.Age(id); exists {
			ages = append(ages, chunkAge{id, age})
		}
	}
	to := new(state.Encoder)
	to.Uvarint(uint64(len(ages)))
	last := uint64(0)
	for _, a := range ages {
		to.Uvarint(uint64(a.id) - last)
		to.Uvarint(a.age)
		last = uint64(a.id)
	}
	return to
}

func writeAges(to io.Writer, list *state.Encoder) error {
	header := make([]byte, agesHeaderSize)
	copy(header, agesMagic)
	byteOrder.PutUint32(header[8:], agesVersion)
	byteOrder.PutUint32(header[12:], uint32(list.Len()))
	return writeSummed(to, header, list)
}

// readAges reads the ages that follow a raft snapshot, which ends at off. There may be none.
func readAges(from io.ReaderAt, off int64) ([]chunkAge, error) {
	header := make([]byte, agesHeaderSize)
	if n, err := from.ReadAt(header, off); n == 0 && err == io.EOF {
		return nil, nil
	} else if n < len(header) {
		return nil, badSnapshot("the ages of the chunks are cut short (%v)", err)
	}
	size := int64(byteOrder.Uint32(header[12:]))
	if string(header[:8]) != agesMagic || byteOrder.Uint32(header[8:]) != agesVersion || size > maxAgesBytes {
		return nil, badSnapshot("ages of the chunks begin with %x", header)
	}
	if err := checkSummed(from, off, agesHeaderSize+size, "the ages of the chunks"); err != nil {
		return nil, err
	}
	d := state.NewDecoder(io.NewSectionReader(from, off+agesHeaderSize, size))
	var ages []chunkAge
	id := uint64(0)
	for range d.Count("ages", state.MaxChunks) {
		id += d.Uvarint("chunk")
		ages = append(ages, chunkAge{backend.ChunkID(id), d.Uvarint("age")})
		if d.Err != nil {
			return nil, d.Err
		}
	}
	return ages, d.Err
}

// ages returns the ages that the newest snapshot has.
func (s *snapshots) ages() ([]chunkAge, error) {
	m := s.newest()
	if m == nil {
		return nil, nil
	}
	f, err := s.fs.Open(s.dir + "/" + m.ID)
	if err != nil {
		return nil, disk.Error("open "+m.ID, err)
	}
	defer f.Close()
	header := make([]byte, snapshotHeaderSize)
	if err := readFull(f, header, 0); err != nil {
		return nil, err
	}
	conf, data, err := snapshotSizes(header)
	if err != nil {
		return nil, err
	}
	return readAges(f, snapshotHeaderSize+conf+data+4)
}

// replay is what a replica knows of the entries that it applies again after it was opened.
type replay struct {
	*core
	storage *raftStorage
	// last is the last one in the log at that time.
	last uint64
	// missing are chunks that had no file.
	missing []backend.ChunkID
	// deleted are the chunks that the entries delete, once somebody has asked. Such a chunk may have
	// no file, or a new one that a power cut has emptied: until its deletion is applied again, that
	// is no damage. Guarded by applyMu.
	deleted map[backend.ChunkID]struct{}
}

// expectChunks tells the store which files there must be.
func (r *replay) expectChunks() error {
	ages, err := r.storage.snaps.ages()
	if err != nil {
		r.slog.Warn("the ages of the chunk files are not readable: old copies of them would not be noticed", "err", err)
	}
	if r.last, err = r.storage.log.LastIndex(); err != nil {
		return err
	}
	_, interrupted := r.storage.snaps.pending() // an installation, which may have deleted chunks
	for _, a := range ages {
		if _, exists := r.store.Age(a.id); !exists {
			if interrupted {
				continue
			}
			r.missing = append(r.missing, a.id)
		}
		r.store.Expect(a.id, max(a.age, 1))
	}
	return nil
}

// deletedAgain says whether an entry that is still to be applied again deletes the chunk. Caller
// holds applyMu.
func (r *replay) deletedAgain(id backend.ChunkID) bool {
	if r.applied.Load() >= r.last {
		return false
	}
	if r.deleted == nil {
		r.deleted = make(map[backend.ChunkID]struct{})
		stepped := make(map[backend.VolumeID]bool)
		for index := r.applied.Load() + 1; index <= r.last; index++ {
			var entry raft.Log
			if err := r.storage.log.GetLog(index, &entry); err != nil {
				r.slog.Warn("cannot look for deletions in the log", "entry", index, "err", err)
				break
			}
			r.noteDeletions(&entry, stepped)
		}
	}
	chunk, _ := state.SplitLayerID(id)
	_, itself := r.deleted[id]
	_, withChunk := r.deleted[chunk]
	return itself || withChunk
}

// noteDeletions notes the files that an entry removes. stepped has the volumes of the steps before it: from
// its first step on, a trim removes no file of a volume.
func (r *replay) noteDeletions(entry *raft.Log, stepped map[backend.VolumeID]bool) {
	if entry.Type != raft.LogCommand {
		return
	}
	c, err := state.DecodeCommand(entry.Data)
	if err != nil {
		return
	}
	switch c.Kind {
	case state.KindStep:
		step, _ := c.Step()
		stepped[step.Volume] = true
	case state.KindDelete:
		for i := range c.Count {
			r.deleted[c.Deleted(i).ID] = struct{}{}
		}
	case state.KindBatch:
		rest := c.Body
		for range c.Count {
			var op backend.Op
			rest, _ = state.DecodeOp(rest, &op)
			_, layered := r.state.Layers.VersionsOf(op.Volume)
			if state.FreesSpace(&op) && op.Len == op.Chunk.Size && !layered && !stepped[op.Volume] {
				r.deleted[op.Chunk.ID] = struct{}{}
			}
		}
	}
}
