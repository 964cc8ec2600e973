package copyset

import (
	"bufio"
	"hash/crc32"
	"io"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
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
// Older programs ignore it, and write none.
const (
	agesMagic      = "CurveAgs"
	agesVersion    = 1
	agesHeaderSize = 16
	maxAgesBytes   = maxChunks * 16
)

type chunkAge struct {
	id  backend.ChunkID
	age uint64
}

// encodeAges encodes the ages of the chunk files. Call it between two waves.
func (r *Replica) encodeAges(chunks *chunkSet) *pieces {
	var ages []chunkAge
	for _, id := range chunks.ids() {
		if age, exists := r.store.Age(id); exists {
			ages = append(ages, chunkAge{id, age})
		}
	}
	to := new(pieces)
	to.uvarint(uint64(len(ages)))
	last := uint64(0)
	for _, a := range ages {
		to.uvarint(uint64(a.id) - last)
		to.uvarint(a.age)
		last = uint64(a.id)
	}
	return to
}

func writeAges(to io.Writer, list *pieces) error {
	header := make([]byte, agesHeaderSize)
	copy(header, agesMagic)
	le.PutUint32(header[8:], agesVersion)
	le.PutUint32(header[12:], uint32(list.len()))
	sum := crc32.New(castagnoli)
	both := io.MultiWriter(to, sum)
	if _, err := both.Write(header); err != nil {
		return err
	}
	if _, err := list.WriteTo(both); err != nil {
		return err
	}
	_, err := to.Write(le.AppendUint32(nil, sum.Sum32()))
	return err
}

// readAges reads the ages that follow a raft snapshot, which ends at off. There may be none.
func readAges(from io.ReaderAt, off int64) ([]chunkAge, error) {
	header := make([]byte, agesHeaderSize)
	if n, err := from.ReadAt(header, off); n == 0 && err == io.EOF {
		return nil, nil
	} else if n < len(header) {
		return nil, badSnapshot("the ages of the chunks are cut short (%v)", err)
	}
	size := int64(le.Uint32(header[12:]))
	if string(header[:8]) != agesMagic || le.Uint32(header[8:]) != agesVersion || size > maxAgesBytes {
		return nil, badSnapshot("ages of the chunks begin with %x", header)
	}
	sum, stored := crc32.New(castagnoli), make([]byte, 4)
	if err := readFull(from, stored, off+agesHeaderSize+size); err != nil {
		return nil, err
	}
	if _, err := io.Copy(sum, io.NewSectionReader(from, off, agesHeaderSize+size)); err != nil {
		return nil, err
	}
	if want := le.Uint32(stored); sum.Sum32() != want {
		return nil, badSnapshot("ages of the chunks have sum %#x, expected %#x", sum.Sum32(), want)
	}
	d := &decoder{from: bufio.NewReaderSize(io.NewSectionReader(from, off+agesHeaderSize, size), 64<<10)}
	var ages []chunkAge
	id := uint64(0)
	for range d.count("ages", maxChunks) {
		id += d.uvarint("chunk")
		ages = append(ages, chunkAge{backend.ChunkID(id), d.uvarint("age")})
		if d.err != nil {
			return nil, d.err
		}
	}
	return ages, d.err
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
func (r *Replica) expectChunks() error {
	ages, err := r.snaps.ages()
	if err != nil {
		r.slog.Warn("the ages of the chunk files are not readable: old copies of them would not be noticed", "err", err)
	}
	if r.replay.last, err = r.log.LastIndex(); err != nil {
		return err
	}
	_, interrupted := r.snaps.pending() // an installation, which may have deleted chunks
	for _, a := range ages {
		if _, exists := r.store.Age(a.id); !exists {
			if interrupted {
				continue
			}
			r.replay.missing = append(r.replay.missing, a.id)
		}
		r.store.Expect(a.id, max(a.age, 1))
	}
	return nil
}

// deletedAgain says whether an entry that is still to be applied again deletes the chunk. Caller
// holds applyMu.
func (r *Replica) deletedAgain(id backend.ChunkID) bool {
	if r.applied.Load() >= r.replay.last {
		return false
	}
	if r.replay.deleted == nil {
		r.replay.deleted = make(map[backend.ChunkID]struct{})
		stepped := make(map[backend.VolumeID]bool)
		for index := r.applied.Load() + 1; index <= r.replay.last; index++ {
			var entry raft.Log
			if err := r.log.GetLog(index, &entry); err != nil {
				r.slog.Warn("cannot look for deletions in the log", "entry", index, "err", err)
				break
			}
			r.noteDeletions(&entry, stepped)
		}
	}
	chunk, _ := splitLayerID(id)
	_, itself := r.replay.deleted[id]
	_, withChunk := r.replay.deleted[chunk]
	return itself || withChunk
}

// noteDeletions notes the files that an entry removes. stepped has the volumes of the steps before it: from
// its first step on, a trim removes no file of a volume.
func (r *Replica) noteDeletions(entry *raft.Log, stepped map[backend.VolumeID]bool) {
	if entry.Type != raft.LogCommand {
		return
	}
	c, err := decodeCommand(entry.Data)
	if err != nil {
		return
	}
	switch c.kind {
	case kindStep:
		step, _ := c.step()
		stepped[step.Volume] = true
	case kindDelete:
		for i := range c.count {
			r.replay.deleted[c.deleted(i).ID] = struct{}{}
		}
	case kindBatch:
		rest := c.body
		for range c.count {
			var op backend.Op
			rest, _ = decodeOp(rest, &op)
			_, layered := r.layers.versionsOf(op.Volume)
			if freesSpace(&op) && op.Len == op.Chunk.Size && !layered && !stepped[op.Volume] {
				r.replay.deleted[op.Chunk.ID] = struct{}{}
			}
		}
	}
}

// repairMissing repairs the chunks that had no file, once all entries are applied again. It tries only
// once, so it waits for a leader: then a peer is in reach.
func (r *Replica) repairMissing() {
	if leader, _ := r.node.Leader(); leader == 0 || len(r.replay.missing) == 0 || r.applied.Load() < r.replay.last {
		return
	}
	for _, id := range r.replay.missing {
		if info, exists := r.chunks.get(id); exists {
			r.repairs.request(info.ref(id, r.opts.ID), info.volume, func(error) {})
		}
	}
	r.replay.missing = nil
}
