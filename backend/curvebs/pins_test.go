package curvebs_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

func (h *host) pin(names ...string) error {
	for i := range names {
		names[i] = h.rig.name(names[i])
	}
	return errOf(h.CreateSnapshots(h.rig.Context(), names))
}

func (h *host) unpin(name string) {
	h.rig.Helper()
	h.rig.must(errOf(h.RemoveSnapshot(h.rig.Context(), h.rig.name(name))))
}

// changed returns the positions of the chunks that differ between a snapshot and a later one, or its volume.
func (h *host) changed(since, later string) (chunks []int64) {
	h.rig.Helper()
	extents, err := h.Changes(h.rig.Context(), h.rig.name(since), h.rig.name(later), 0, 1000)
	h.rig.must(err)
	off := int64(0)
	for _, e := range extents {
		for end := off + e.Length; off < end; off += chunk {
			if !e.Hole {
				chunks = append(chunks, off/chunk)
			}
		}
	}
	return chunks
}

func (h *host) wantChanged(since, later string, want ...int64) {
	h.rig.Helper()
	if got := h.changed(since, later); !slices.Equal(got, want) {
		h.rig.Errorf("from %s to %s the chunks %v have changed, want %v", since, later, got, want)
	}
}

func TestSnapshotAtTheMDSIsReadComparedAndLeavesABookmark(t *testing.T) {
	anywhere(t, func(r *rig) {
		h := r.host("a", r.newRecords())
		d := h.newDisk()
		d.put(0, 1)
		d.put(chunk, 1)
		r.must(h.pin("v@a"))
		d.put(0, 2)
		d.put(segment, 2)
		a := h.follow("v@a")
		a.has(0, 1)
		a.want(chunk+100, filled(1, 7))
		a.has(segment, 0)
		if got := a.allocated(); !slices.Equal(got, []int64{0, 2 * chunk}) {
			r.Errorf("the snapshot has data between %v", got)
		}
		h.wantChanged("v@a", "v", 0, segment/chunk)
		r.fails(h.pin("v@b"), backend.ErrBusy, "one snapshot", "volume snapshot rm")
		r.fails(errOf(h.RemoveSnapshot(r.Context(), r.name("v@a"))), backend.ErrBusy, "open")
		a.Release()

		r.must(h.ReleaseSnapshot(r.Context(), r.name("v@a")))
		r.fails(errOf(h.OpenToRead(r.Context(), r.name("v@a"))), backend.ErrBookmark)
		r.must(h.pin("v@b"))
		d.put(chunk, 3)
		h.wantChanged("v@a", "v@b", 0, segment/chunk)
		h.wantChanged("v@a", "v", 0, 1, segment/chunk)
		d.Release()
		r.fails(errOf(h.RemoveVolume(r.Context(), r.name("v"), false)), backend.ErrBusy, "snapshot b")
		h.unpin("v@b")
		r.must(errOf(h.RenameVolume(r.Context(), r.name("v"), r.name("w"))))
		h.wantChanged("w@a", "w", 0, 1, segment/chunk)
		r.must(errOf(h.RemoveVolume(r.Context(), r.name("w"), false)))
		if left, err := h.cluster.Meta().Records(r.Context(), "curvebs/marks/"); len(left) > 0 || err != nil {
			r.Errorf("left: %v, %v", left, err)
		}
	})
}

// A writer puts rising numbers into blocks in turn. So one moment shows at most one step down, by one.
func TestSnapshotIsOneMomentWhoeverWrites(t *testing.T) {
	for name, volumes := range map[string][]string{"the owner": {"v"}, "another gateway": {"v"}, "the owner of a group": {"v", "w"}} {
		simulated(t, v126, func(r *rig) {
			records := r.newRecords()
			h := r.host("a", records)
			var places []func(byte)
			var names []string
			for _, v := range volumes {
				h.create(v)
				d := h.open(v)
				names = append(names, v+"@s")
				places = append(places, func(n byte) { d.put(0, n) }, func(n byte) { d.put(chunk, n) })
			}
			r.fake.SlowDown("CreateSnapShot", 300*time.Millisecond)
			var done atomic.Bool
			var acknowledged atomic.Int32
			var writing sync.WaitGroup
			writing.Go(func() {
				for n := byte(1); !done.Load(); n++ {
					for _, put := range places {
						put(n)
						time.Sleep(40 * time.Millisecond)
					}
					acknowledged.Store(int32(n))
				}
			})
			time.Sleep(time.Second)
			if name == "another gateway" {
				h = r.host("b", records)
			}
			before := byte(acknowledged.Load())
			r.must(h.pin(slices.Clone(names)...))
			var seen []byte
			for _, name := range names {
				for _, off := range []int64{0, chunk} {
					got := make([]byte, 1)
					r.must(h.follow(name).Read(r.Context(), got, off))
					seen = append(seen, got[0])
					time.Sleep(time.Second)
				}
			}
			done.Store(true)
			writing.Wait()
			slices.Reverse(seen)
			if !slices.IsSorted(seen) || seen[len(seen)-1] > seen[0]+1 || seen[0] < before {
				r.Errorf("by %s, after %d: %v", name, before, seen)
			}
		})
	}
}

func TestPinAndTheSnapshotOfCurvesServerKeepEachOtherOut(t *testing.T) {
	anywhere(t, func(r *rig) {
		h := r.host("a", r.newRecords())
		h.newDisk().put(0, 1)
		r.must(h.pin("v@a"))
		if r.fake != nil {
			r.fake.FailMDS(false)
			time.Sleep(10 * time.Minute)
		}
		if r.ServerGetsSnapshot(r.path("v")) {
			r.Fatal("the server would adopt the pin")
		}
		h.unpin("v@a")
		if !r.ServerGetsSnapshot(r.path("v")) {
			r.Fatal("the server gets no snapshot after the pin")
		}
		r.fails(h.pin("v@b"), backend.ErrBusy, "Curve's snapshot server", "try again")
		if !r.HasSnapshot(r.path("v")) {
			r.Fatal("the server's snapshot was deleted")
		}
		r.DeleteSnapshot(r.path("v"))
	})
}

func TestCrashAtAnyMomentLeavesNoPinWithoutAName(t *testing.T) {
	const step = 75 * time.Millisecond
	for delay := time.Duration(0); delay < 3*time.Second; delay += step {
		simulated(t, v126, func(r *rig) {
			records := r.newRecords()
			h := r.host("a", records)
			h.create("v")
			r.fake.SlowDown("CreateSnapShot", 400*time.Millisecond)
			var working sync.WaitGroup
			working.Go(func() {
				if h.pin("v@a") == nil {
					r.fake.SlowDown("DeleteSnapShot", 400*time.Millisecond)
					_, _ = h.RemoveSnapshot(r.Context(), r.name("v@a"))
				}
			})
			time.Sleep(delay)
			h.crash()
			working.Wait()
			next := r.host([]string{"a", "b"}[delay/step%2], records)
			r.must(errOf(next.Snapshots(r.Context(), "")))
			time.Sleep(2 * time.Minute)
			if named, err := next.Snapshots(r.Context(), ""); r.HasSnapshot(r.path("v")) != (len(named) > 0) || err != nil {
				r.Errorf("after a crash at %v the snapshots are %v, %v", delay, named, err)
			}
		})
	}
}

func TestPinOfLostRecordsIsRemovedOnRequest(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		h, other := r.host("a", r.newRecords()), r.host("b", r.newRecords())
		h.create("v")
		r.must(h.pin("v@a"))
		r.fails(other.pin("v@b"), backend.ErrBusy, "volume snapshot rm alice/v@stray")
		r.fails(errOf(other.RemoveSnapshot(r.Context(), r.name("v@stray"))), backend.ErrBusy, "a gateway has")
		h.crash()
		time.Sleep(time.Minute)
		other.unpin("v@stray")
		r.must(other.pin("v@b"))
	})
}

func TestSnapshotThatIsDeletedUnderItsReaderGivesErrors(t *testing.T) {
	for _, off := range []int64{0, segment} { // a segment that the reader has used, and another
		anywhere(t, func(r *rig) {
			h := r.host("a", r.newRecords())
			d := h.newDisk()
			d.put(0, 1)
			d.put(off, 1)
			r.must(h.pin("v@a"))
			a := h.follow("v@a")
			a.has(0, 1)
			d.put(off, 2)
			r.DeleteSnapshot(r.path("v"))
			r.fails(a.Read(r.Context(), make([]byte, block), off), backend.ErrStaleEpoch)
		})
	}
}

// Curve's client has lost its MDS, and goes on with the sn of the snapshot after its chunks were read.
func TestWritesThatHaveMissedASnapshotCountAsChanges(t *testing.T) {
	for _, listed := range []bool{true, false} {
		simulated(t, v126, func(r *rig) {
			h := r.host("a", r.newRecords())
			h.create("v")
			theirs := r.Open(r.path("v"))
			for i := range int64(4) {
				theirs.Put(i*chunk, 1)
			}
			r.Snapshot(r.path("v"))
			if listed {
				theirs.Refresh()
			}
			r.DeleteSnapshot(r.path("v"))
			want := []int64{1, 5}
			if listed { // it learns the sn of the unnamed pin, and writes a chunk with that before the snapshot
				r.fake.SlowDown("CreateSnapShot", time.Second)
				time.AfterFunc(1500*time.Millisecond, func() { theirs.Refresh(); theirs.Put(0, 2) })
				want = []int64{0, 1, 5}
			} else {
				theirs = r.Open(r.path("v"))
			}
			r.must(h.pin("v@a"))
			a := h.follow("v@a")
			a.allocated()
			a.Release()
			for _, position := range want {
				if !theirs.Put(position*chunk, 3) {
					r.Fatal("the write was refused")
				}
			}
			r.must(h.ReleaseSnapshot(r.Context(), r.name("v@a")))
			h.wantChanged("v@a", "v", want...)
		})
	}
}

func TestSegmentThatCurvesClientHasFreedCountsAsChanged(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		h := r.host("a", r.newRecords())
		d := h.newDisk()
		d.put(segment, 1)
		d.Release()
		r.must(h.pin("v@a"))
		r.must(h.ReleaseSnapshot(r.Context(), r.name("v@a")))
		r.FreeSegment(r.path("v"), segment)
		r.must(h.pin("v@b"))
		h.follow("v@b").has(segment, 0)
		h.wantChanged("v@a", "v@b", segment/chunk)
	})
}

func TestSnapshotsThatCurveBSCannotMakeAreRefusedWithTheCure(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		records := r.newRecords()
		h := r.host("a", records, asRoot)
		h.create("v")
		h.create("x@y")
		h.open("x@y").put(0, 1)
		r.BeginClone(r.path("v"), r.path("clone"))
		r.FinishLazyClone(r.path("clone"))
		r.fails(h.pin("clone@a"), backend.ErrBusy, "flatten")
		r.fails(h.pin("x@y@a"), backend.ErrNotSupported, "rename")
		h.create("w")
		r.host("b", records, asRoot).open("w")
		r.fails(h.pin("v@a", "w@a"), backend.ErrBusy, "run the command there")
		r.fake.FailMDS(false)
		time.Sleep(10 * time.Second)
		r.fails(h.pin("v@a"), backend.ErrBusy, "50 seconds")
		time.Sleep(time.Minute)
		ctx, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		r.fails(errOf(h.CreateSnapshots(ctx, []string{r.name("w@a")})), context.DeadlineExceeded)
		time.Sleep(time.Second)
		if r.HasSnapshot(r.path("v")) || r.HasSnapshot(r.path("w")) {
			r.Error("a refused snapshot is left")
		}
	})
	simulated(t, curvetest.Options{Release: "1.0"}, func(r *rig) {
		h := r.host("a", r.newRecords())
		h.create("v")
		r.fails(h.pin("v@a"), backend.ErrNotSupported, "upgrade")
	})
}

func TestRenameThatCouldOrphanSnapshotsOfTheServerNeedsTheServer(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		h := r.host("a", r.newRecords())
		h.create("v")
		r.Snapshot(r.path("v"))
		r.DeleteSnapshot(r.path("v"))
		r.fails(errOf(h.RenameVolume(r.Context(), r.name("v"), r.name("w"))), backend.ErrBusy, "--curve-snapshot-server")
	})
}

func TestDeposedLeaderHidesNoChange(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		records := r.newRecords()
		h, d := ledByFirst(r, records)
		r.must(h.pin("v@a"))
		other := r.host("b", records)
		other.wantChanged("v@a", "v")
		d.Release()
		r.fake.Isolate(0)
		time.Sleep(1100 * time.Millisecond)
		if !r.Open(r.path("v")).PutAt(r.fake.Chunkserver(1), 0, 2) {
			r.Fatal("the new leader takes no write")
		}
		other.wantChanged("v@a", "v", 0)
	})
}

// faultyRecords fail with an error while one is set. ErrNoSpace fails only changes.
type faultyRecords struct {
	backend.RecordStore
	err atomic.Pointer[error]
}

func (f *faultyRecords) RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error) {
	if err := f.err.Load(); err != nil && *err != backend.ErrNoSpace {
		return nil, 0, *err
	}
	return f.RecordStore.RecordChanges(ctx, prefix, mark)
}

func (f *faultyRecords) PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error) {
	if err := f.err.Load(); err != nil {
		return 0, *err
	}
	return f.RecordStore.PutRecord(ctx, key, data, version)
}

func TestRecordsThatFailAreReportedAndKeepNoPin(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		var records faultyRecords
		h := r.host("a", r.newRecords(), func(o *curvebs.Options, _ *gateway.Options) { records.RecordStore, o.Records = o.Records, &records })
		d := h.newDisk()
		d.put(0, 1)
		r.must(h.pin("v@a"))
		records.err.Store(&backend.ErrUnreachable)
		r.eventually("the report", func() bool { return h.troubled("--mds") })
		d.put(0, 2)
		records.err.Store(&backend.ErrNoSpace)
		r.eventually("the end of the report", func() bool { return !h.troubled("") })
		h.unpin("v@a")
		if r.HasSnapshot(r.path("v")) {
			r.Error("a full disk has kept the pin")
		}
		records.err.Store(nil)
		time.Sleep(time.Minute)
		r.must(h.pin("v@a"))
	})
}
