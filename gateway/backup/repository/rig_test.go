package repository

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const block = 4096

// image is a thin volume or a snapshot of it: a Source and a Sink.
type image struct {
	rig    *rig
	blocks map[int64]string // by offset
	cached map[int64]string // written, but not flushed
}

func (v *image) Read(_ context.Context, data []byte, off int64) error {
	v.rig.read.Add(int64(len(data)))
	clear(data)
	for at := 0; at < len(data); at += block {
		copy(data[at:], v.blocks[off+int64(at)])
	}
	return nil
}

func extentsOf(blocks map[int64]string) Extents {
	return func(_ context.Context, off, length int64, limit int) (list []backend.Extent, _ error) {
		end := off + length
		for _, at := range slices.Sorted(maps.Keys(blocks)) {
			if from, to := max(at, off), min(at+block, end); from < to {
				list, off = backend.AppendExtent(backend.AppendExtent(list, from-off, true), to-from, false), to
			}
		}
		list = backend.AppendExtent(list, end-off, true)
		return list[:min(len(list), limit, 3)], nil
	}
}

func (v *image) Allocation(ctx context.Context, off, length int64, limit int) ([]backend.Extent, error) {
	return extentsOf(v.blocks)(ctx, off, length, limit)
}

func (v *image) Changes(_ context.Context, other Snapshot) (Extents, error) {
	old := v.rig.snapshots[other.ID]
	if old == nil {
		return nil, nil
	}
	changed := maps.Clone(v.blocks)
	maps.Copy(changed, old.blocks)
	maps.DeleteFunc(changed, func(at int64, _ string) bool { return old.blocks[at] == v.blocks[at] })
	return extentsOf(changed), nil
}

func (v *image) Write(_ context.Context, data []byte, off int64) error {
	return v.rig.step(func() {
		for b := range slices.Chunk(data, block) {
			v.cached[off], off = string(b), off+block
		}
	})
}

func (v *image) Flush(context.Context) error {
	return v.rig.step(func() { maps.Copy(v.blocks, v.cached) })
}

// rig is a volume, and a store and a journal that can crash.
type rig struct {
	t         *testing.T
	repo      *Repository
	random    *rand.ChaCha8
	size      int64
	blocks    map[int64]string
	snapshots map[backend.VolumeID]*image
	version   uint32
	read      atomic.Int64

	mu         sync.Mutex // guards the fields below
	objects    map[string][]byte
	checkpoint []byte
	// fuse counts down before and after each change. At 0 all changes fail.
	fuse, puts int
	onSave     func()
	// garbled, if not nil, has the reads so far. Every other one of the same range gets a wrong byte.
	garbled map[string]bool
}

func newRig(t *testing.T, seed byte) *rig {
	r := &rig{
		t: t, random: rand.NewChaCha8([32]byte{seed}), size: 1<<37 + 1000, fuse: -1, onSave: func() {},
		blocks: map[int64]string{}, snapshots: map[backend.VolumeID]*image{}, objects: map[string][]byte{},
	}
	r.repo = must(Open(t.Context(), r, bytes.Repeat([]byte{7}, KeySize*int(seed%2)), true))
	r.repo.checkpointBytes = 1
	return r
}

func (r *rig) step(change func()) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, do := range []func(){change, func() {}} {
		if r.fuse == 0 {
			return backend.ErrUnreachable
		}
		r.fuse--
		do()
	}
	return nil
}

func (r *rig) Put(_ context.Context, name string, data []byte) error {
	return r.step(func() { r.objects[name] = data; r.puts++ })
}

func (r *rig) Delete(_ context.Context, name string) error {
	return r.step(func() { delete(r.objects, name) })
}

func (r *rig) Save(_ context.Context, checkpoint any) error {
	return r.step(func() { r.checkpoint = must(json.Marshal(checkpoint)); r.onSave() })
}

func (r *rig) Get(_ context.Context, name string, off, length int64) ([]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	data, ok := r.objects[name]
	if !ok {
		return nil, backend.ErrNotFound
	}
	data = data[min(int(off), len(data)):min(int(off+length), len(data))]
	if read := fmt.Sprint(name, off, length); r.garbled != nil {
		r.garbled[read] = !r.garbled[read]
		if r.garbled[read] {
			data = append([]byte{^data[0]}, data[1:]...)
		}
	}
	return data, nil
}

func (r *rig) List(_ context.Context, dir string) (map[string]int64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	sizes := map[string]int64{}
	for name, data := range r.objects {
		if rest, ok := strings.CutPrefix(name, dir+"/"); ok {
			sizes[rest] = int64(len(data))
		}
	}
	return sizes, nil
}

func (*rig) Close()              {}
func (*rig) Progress(_, _ int64) {}

func (r *rig) write(off, length int64) {
	for at := off; at < off+length; at += block {
		data := make([]byte, min(block, r.size-at))
		must(r.random.Read(data))
		r.blocks[at] = string(data)
	}
}

// resume runs work, with a crash after each of the fuses, and then to its end.
func resume[P any](r *rig, fuses []int, work func(at P) error) (err error) {
	r.checkpoint = []byte("{}")
	for _, r.fuse = range append(fuses, -1, -1) {
		var at P
		must(0, json.Unmarshal(r.checkpoint, &at))
		if err = work(at); !errors.Is(err, backend.ErrUnreachable) {
			break
		}
	}
	r.fuse = -1
	return err
}

func (r *rig) backUp(fuses ...int) Ref {
	r.version++
	of := Snapshot{Volume: "db/pg", Name: fmt.Sprint("s", r.version), ID: backend.VolumeID(1).At(r.version), Time: time.Unix(int64(r.version), 0), Size: r.size}
	r.snapshots[of.ID] = &image{rig: r, blocks: maps.Clone(r.blocks)}
	ref := r.repo.newRef(SeriesOf("here", backend.VolumeInfo{ID: 1}), of, false)
	must(0, resume(r, fuses, func(at WritePoint) error {
		_, err := r.repo.Write(r.t.Context(), ref, of, r.snapshots[of.ID], r, at)
		return err
	}))
	return ref
}

func (r *rig) restore(ref Ref, skip bool, fuses ...int) (_ map[int64]string, skipped Damage, err error) {
	m, err := r.repo.Manifest(r.t.Context(), ref)
	if err != nil {
		return nil, skipped, err
	}
	to := &image{rig: r, blocks: map[int64]string{}}
	err = resume(r, fuses, func(at RestorePoint) (err error) {
		to.cached = map[int64]string{}
		skipped, err = r.repo.Restore(r.t.Context(), m, to, skip, r, at)
		return err
	})
	return to.blocks, skipped, err
}

func (r *rig) expect(ref Ref, want map[int64]string, fuses ...int) {
	r.t.Helper()
	if got, _, err := r.restore(ref, false, fuses...); err != nil || !maps.Equal(got, want) {
		r.t.Fatalf("backup %s has other data: %d blocks for %d, %v", ref.ID, len(got), len(want), err)
	}
}

func (r *rig) verify(refs ...Ref) []Finding {
	return must(r.repo.Verify(r.t.Context(), refs, true, r.Progress))
}

func (r *rig) removeAndPrune(ref Ref) {
	must(0, r.repo.Remove(r.t.Context(), ref))
	must(0, r.repo.Prune(r.t.Context(), must(r.repo.Garbage(r.t.Context(), ref.Series))))
}
