//go:build !race

package places_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/places"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

const (
	chunkBytes = 256 << 10
	chunks     = 3
	volume     = 1
	// An entry has the kind, the chunk, the offset and the length of its change, and then the data.
	entryHead = 16
)

var snapshotKey = []byte("snapshot")

// replica is a raft log and a chunk store on one disk, used as a copyset uses them.
type replica struct {
	store *chunkstore.Store
	log   *raftlog.Log
	group *raftlog.Group
}

func openReplica(fsys disk.FS, openChunks int) (_ *replica, err error) {
	r, quiet := new(replica), slog.New(slog.DiscardHandler)
	r.store, err = chunkstore.Open(fsys, "/chunks", chunkstore.Options{
		MaxOpenChunks: openChunks, WriteWorkers: 1, ReadWorkers: 1, FlushWorkers: 1, SyncWorkers: 1, Logger: quiet,
	})
	if err != nil {
		return nil, err
	}
	r.log, err = raftlog.Open(fsys, "/log", raftlog.Options{SegmentBytes: 2*chunkBytes + 8192, Reserve: 1, CacheBytes: 1, Places: r.store.Places(), Logger: quiet})
	if err != nil {
		return nil, errors.Join(err, r.store.Close())
	}
	r.group = r.log.Group(1)
	r.group.SetPayloads(func(data []byte) []places.Part {
		op := changeIn(data)
		if part := places.PartOf(entryHead, op.Off, int64(len(op.Data))); part.Count > 0 {
			return []places.Part{part}
		}
		return nil
	})
	r.log.UsePlaces()
	return r, r.store.StartPlaces()
}

func (r *replica) close() error { return errors.Join(r.log.Close(), r.store.Close()) }

func ref(id backend.ChunkID) backend.ChunkRef { return backend.ChunkRef{ID: id, Size: chunkBytes} }

func entryOf(kind backend.OpKind, chunk backend.ChunkID, off, length int64, rnd *rand.Rand) []byte {
	var b []byte
	for _, n := range []int64{int64(kind), int64(chunk), off, length} {
		b = binary.LittleEndian.AppendUint32(b, uint32(n))
	}
	if kind != backend.OpWrite {
		return b
	}
	b = append(b, make([]byte, length)...)
	_, _ = rand.NewChaCha8([32]byte(binary.LittleEndian.AppendUint64(make([]byte, 24), rnd.Uint64()))).Read(b[entryHead:])
	for sector := range slices.Chunk(b[entryHead:], 512) {
		sector[0] = byte(chunk)
	}
	return b
}

func changeIn(entry []byte) *backend.Op {
	field := func(i int) int64 { return int64(binary.LittleEndian.Uint32(entry[4*i:])) }
	op := &backend.Op{Kind: backend.OpKind(field(0)), Chunk: ref(backend.ChunkID(field(1))), Off: field(2), Len: field(3)}
	if op.Kind == backend.OpWrite {
		op.Data = entry[entryHead:]
	}
	return op
}

type waiter chan struct{}

func (w waiter) OpDone(*backend.Op) { close(w) }

func (r *replica) do(op *backend.Op, placed places.Extent) error {
	done := make(waiter)
	op.Volume, op.Epoch = volume, 1
	if placed.Count == 0 && r.store.Try(op) {
		return op.Err
	}
	op.Done = done
	r.store.SubmitPlaced(op, placed)
	<-done
	return op.Err
}

func (r *replica) append(term uint64, data []byte) (index uint64, err error) {
	last, _ := r.group.LastIndex()
	index = max(last, r.snapshotIndex()) + 1
	if err := r.group.StoreLog(&raft.Log{Index: index, Term: term, Data: data}); err != nil {
		return 0, err
	}
	return index, r.group.WaitDurable(index)
}

func (r *replica) apply(index uint64) error {
	var entry raft.Log
	if err := r.group.GetLog(index, &entry); err != nil {
		return err
	}
	payload := r.group.HoldPayload(index)
	if payload != nil {
		defer r.store.Places().Release(payload.Run)
	}
	op := changeIn(entry.Data)
	return r.do(op, payload.ExtentOf(entryHead, op.Off, int64(len(op.Data))))
}

func (r *replica) snapshotIndex() uint64 {
	index, _ := r.group.GetUint64(snapshotKey)
	return index
}

func (r *replica) flush() error { return r.do(&backend.Op{Kind: backend.OpFlush}, places.Extent{}) }

// snapshot leaves some trailing entries in the log.
func (r *replica) snapshot(trailing uint64) error {
	last, _ := r.group.LastIndex()
	if last == 0 {
		return nil
	}
	if err := r.flush(); err != nil {
		return err
	}
	if err := r.group.SetUint64(snapshotKey, last); err != nil {
		return err
	}
	return r.group.DeleteRange(0, last-min(trailing, last))
}

func (r *replica) read(id backend.ChunkID) ([]byte, error) {
	op := &backend.Op{Kind: backend.OpRead, Chunk: ref(id), Len: chunkBytes, Data: make([]byte, chunkBytes)}
	return op.Data, r.do(op, places.Extent{})
}

// history is a run of random changes and power cuts.
type history struct {
	rnd *rand.Rand
	// mu guards the fields below against the goroutine that cuts the power.
	mu sync.Mutex
	// written has the entries by term. Each entry has a term of its own.
	written [][]byte
	// committed has the term of each entry that was acknowledged, from index 1 on.
	committed []uint64
}

func (h *history) randomChange() []byte {
	unit := []int64{places.Size, places.Size, 4096, 512}[h.rnd.IntN(4)]
	off := h.rnd.Int64N(chunkBytes/unit) * unit
	length := (1 + h.rnd.Int64N((chunkBytes-off)/unit)) * unit
	chunk := backend.ChunkID(1 + h.rnd.IntN(chunks))
	switch n := h.rnd.IntN(12); {
	case n == 0:
		return entryOf(backend.OpTrim, chunk, 0, chunkBytes, nil)
	case n == 1:
		return entryOf(backend.OpTrim, chunk, off, length, nil)
	case n == 2 || n == 3:
		return entryOf(backend.OpTrim, chunk, off, min(length, 20<<10), nil)
	case n < 7:
		length = min(length, 4096)
	}
	return entryOf(backend.OpWrite, chunk, off, length, h.rnd)
}

func (h *history) step(r *replica) error {
	switch h.rnd.IntN(16) {
	case 0, 1, 2:
		return r.snapshot(h.rnd.Uint64N(3))
	case 3:
		return r.flush()
	case 4:
		time.Sleep(time.Duration(h.rnd.IntN(45)) * time.Second) // spares are freed, and chunks are cleaned
		return nil
	}
	h.written = append(h.written, h.randomChange())
	term := uint64(len(h.written) - 1)
	index, err := r.append(term, h.written[term])
	if err != nil {
		return err
	}
	if h.rnd.IntN(8) == 0 { // a new leader replaces the entry
		return r.group.DeleteRange(index, index)
	}
	h.mu.Lock()
	h.committed = append(h.committed, term)
	h.mu.Unlock()
	return r.apply(index)
}

// run makes steps until the power is cut, at a random sync, or the process is killed. It returns the disk after that.
func (h *history) run(r *replica, fsys *crashfs.FS) (after *crashfs.FS, err error) {
	calls, seed, kill := 1+h.rnd.IntN(40), h.rnd.Uint64(), h.rnd.IntN(4) == 0
	var acknowledged []uint64
	fsys.OnCall(func(call crashfs.Call) error {
		if call.Op != crashfs.OpSyncData && call.Op != crashfs.OpSyncDir {
			return nil // a cut before the next sync may lose this call
		}
		if strings.HasPrefix(call.Path, "/log/") {
			time.Sleep(time.Millisecond) // the next steps overtake a deletion
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		calls--
		if calls == 0 && after == nil {
			after, acknowledged = fsys.Kill(), slices.Clone(h.committed)
			if !kill {
				after = after.Crash(seed)
			}
		}
		return nil
	})
	for ended := false; !ended; {
		err = h.step(r)
		h.mu.Lock()
		ended = after != nil
		h.mu.Unlock()
		if err != nil && !ended {
			return nil, err
		}
	}
	h.committed = acknowledged
	return after, nil
}

// replay applies the log again, and compares the chunks with what the entries say.
func (h *history) replay(r *replica) error {
	if damaged := r.log.Damaged(); len(damaged) > 0 {
		return errors.Join(slices.Collect(maps.Values(damaged))...)
	}
	first, _ := r.group.FirstIndex()
	last, _ := r.group.LastIndex()
	if end := max(last, r.snapshotIndex()); end < uint64(len(h.committed)) {
		return fmt.Errorf("the log ends at %d, but entry %d was acknowledged", end, len(h.committed))
	}
	for index := max(first, 1); index <= last; index++ {
		var entry raft.Log
		if err := r.group.GetLog(index, &entry); err != nil {
			return err
		}
		if index > uint64(len(h.committed)) {
			h.committed = append(h.committed, entry.Term)
		}
		if !bytes.Equal(entry.Data, h.written[h.committed[index-1]]) {
			return fmt.Errorf("entry %d has changed", index)
		}
		if index > r.snapshotIndex() {
			if err := r.apply(index); err != nil {
				return err
			}
		}
	}
	return h.compare(r)
}

func (h *history) compare(r *replica) error {
	want := make([]byte, (chunks+1)*chunkBytes)
	for _, term := range h.committed {
		op := changeIn(h.written[term])
		changed := want[int64(op.Chunk.ID)*chunkBytes+op.Off:][:op.Len]
		clear(changed[copy(changed, op.Data):])
	}
	for id := backend.ChunkID(1); id <= chunks; id++ {
		if got, err := r.read(id); err != nil || !bytes.Equal(got, want[id*chunkBytes:][:chunkBytes]) {
			return fmt.Errorf("%v is not what the log says (error: %v)", id, err)
		}
	}
	return nil
}

// survive goes through some power cuts. At the end it deletes everything, and all space must come back.
func survive(t *testing.T, seed uint64) (err error) {
	synctest.Test(t, func(*testing.T) {
		h := &history{rnd: rand.New(rand.NewPCG(seed, 2))}
		fsys := crashfs.New(crashfs.Options{Unit: 4096})
		if seed%8 == 0 {
			fsys = crashfs.New(crashfs.Options{Unit: 512, MissEvery: 3})
		}
		for cuts := 8; cuts >= 0 && err == nil; cuts-- {
			var r *replica
			if r, err = openReplica(fsys, 1+h.rnd.IntN(4)); err != nil {
				return
			}
			if err = h.replay(r); err == nil && cuts > 0 {
				if fsys, err = h.run(r, fsys); err == nil {
					err = checkOwners(fsys)
				}
			} else if err == nil {
				err = freeAll(r, fsys)
			}
			_ = r.close() // its disk may be gone
		}
	})
	return err
}

// checkOwners reads the chunks as a power cut may leave them, before any replay. None may show the data of another.
func checkOwners(fsys *crashfs.FS) error {
	store, err := chunkstore.Open(fsys.Crash(1), "/chunks", chunkstore.Options{ReadOnly: true, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer store.Close()
	for id := backend.ChunkID(1); id <= chunks; id++ {
		data, err := (&replica{store: store}).read(id)
		for off := 0; off < len(data) && err == nil; off += 512 {
			if data[off] != 0 && data[off] != byte(id) {
				err = fmt.Errorf("%v shows data of chunk %d", id, data[off])
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func freeAll(r *replica, fsys disk.FS) error {
	for id := backend.ChunkID(1); id <= chunks; id++ {
		if err := r.do(&backend.Op{Kind: backend.OpTrim, Chunk: ref(id), Len: chunkBytes}, places.Extent{}); err != nil {
			return err
		}
	}
	if err := errors.Join(r.flush(), r.group.Delete()); err != nil {
		return err
	}
	time.Sleep(time.Minute)
	if left, _ := fsys.ReadDir("/chunks/places"); len(left) > 0 {
		return fmt.Errorf("nothing is stored, but %q are left", left)
	}
	return nil
}

func TestPlacesSurvivePowerCuts(t *testing.T) {
	seeds := uint64(600)
	if testing.Short() {
		seeds = 15
	}
	for seed := range seeds {
		if err := survive(t, seed); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}
