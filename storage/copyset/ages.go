package copyset

import (
	"io"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
)

// A chunk file that is missing, or was replaced by an old copy, must be noticed at a start (chunkstore.Store.Expect).
// So a raft snapshot also records which chunk files existed, and the age of each. That applies to this replica only, so
// it is a local section of the snapshot's file (snaplocal.go). The section's body is the number of chunks, and then for
// each the difference to the previous id and the age of its file, all as uvarints. Release 1 writes no such section.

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

// readAges reads the ages that follow a raft snapshot, which ends at off. There may be none.
func readAges(from io.ReaderAt, off int64) ([]chunkAge, error) {
	body, _, err := agesSection.read(from, off)
	if body == nil {
		return nil, err
	}
	d := state.NewDecoder(body)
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
func (s *snapshots) ages() (ages []chunkAge, err error) {
	err = s.readSections(func(from io.ReaderAt, off int64) (err error) {
		ages, err = readAges(from, off)
		return err
	})
	return ages, err
}

// replay is what a replica knows of the entries that it applies again after it was opened.
type replay struct {
	*core
	storage *raftStorage
	// last is the last entry in the log when the replica was opened.
	last uint64
	// deleted has the chunks that these entries delete. It is nil until deletedAgain first needs it. Such a chunk may
	// have no file, or a newer file that a power cut has emptied. Until its deletion is replayed, that is not damage.
	// mu guards the map.
	deleted map[backend.ChunkID]struct{}
	mu      waits.Mutex
}

// end returns the entry up to which the chunk files may be ahead of what is applied, because of the restart. That is
// last, unless a new leader has truncated the log since.
func (r *replay) end() uint64 { return min(r.last, r.node.LastIndex()) }

// expectChunks tells the store which files must exist. That includes files that were deleted ahead of the log, by an
// interrupted installation or on a full disk. Only a peer can distinguish those from lost files, and their repair asks
// one.
func (r *replay) expectChunks() error {
	ages, err := r.storage.snaps.ages()
	if err != nil {
		r.slog.Warn("the ages of the chunk files are not readable: old copies of them would not be noticed", "err", err)
		ages = r.assumedAges()
	}
	if r.last, err = r.storage.log.LastIndex(); err != nil {
		return err
	}
	for _, a := range ages {
		r.store.Expect(a.id, max(a.age, 1))
	}
	return nil
}

// deletedAgain says whether an entry that is still to be applied again deletes the chunk.
func (r *replay) deletedAgain(id backend.ChunkID) bool {
	if r.applied.Load() >= r.last {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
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

// noteDeletions records the files that an entry removes. stepped has the volumes for which an earlier entry was a
// snapshot step or an adoption. From then on, a trim removes no file of that volume.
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
	case state.KindAdopt:
		snapshot, _, _ := c.Adoption()
		volume, _ := snapshot.Split()
		stepped[volume] = true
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
