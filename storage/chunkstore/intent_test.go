package chunkstore_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// intentRig is a store with an intent log. Chunks 1 to 9 belong to volume 1, and those from 11 on to volume 2. The
// first block of chunks 1 and 2 has version 1, which is durable only in the ring, and version 0 in their files.
type intentRig struct {
	*testing.T
	fs    *crashfs.FS
	opts  chunkstore.Options
	store *chunkstore.Store
}

func newIntentRig(t *testing.T) *intentRig {
	r := &intentRig{T: t, fs: crashfs.New(crashfs.Options{}), opts: intentOptions(smallOptions())}
	must(t, r.open())
	must(t, r.flushed(0, 1, 2))
	r.store.TendIntents()
	must(t, r.flushed(1, 1, 2))
	return r
}

func (r *intentRig) open() error {
	store, err := chunkstore.Open(r.fs, storeDir, announcingOn(r.fs, r.opts))
	if err == nil {
		r.store = store
		r.Cleanup(func() { _ = store.Close() })
	}
	return err
}

// on returns a rig without a store, on another machine.
func (r *intentRig) on(machine *crashfs.FS) *intentRig {
	return &intentRig{T: r.T, fs: machine, opts: r.opts}
}

func version(v uint64) []byte { return content(v+100, block) }

func firstBlock(kind backend.OpKind, id backend.ChunkID, data []byte) *backend.Op {
	return &backend.Op{Kind: kind, Volume: backend.VolumeID(1 + id/10), Chunk: backend.ChunkRef{ID: id, Size: modelChunkSize}, Len: int64(len(data)), Data: data}
}

func (r *intentRig) write(id backend.ChunkID, data []byte) error {
	return testkit.Do(r.store, firstBlock(backend.OpWrite, id, data))
}

// flushed writes a version to chunks of one volume, and flushes that.
func (r *intentRig) flushed(v uint64, ids ...backend.ChunkID) error {
	for _, id := range ids {
		must(r, r.write(id, version(v)))
	}
	return r.store.FlushVolume(backend.VolumeID(1 + ids[0]/10))
}

func (r *intentRig) read(id backend.ChunkID) []byte {
	r.Helper()
	op := firstBlock(backend.OpRead, id, make([]byte, block))
	must(r, testkit.Do(r.store, op))
	return op.Data
}

func (r *intentRig) want(id backend.ChunkID, want []byte) {
	r.Helper()
	if got := r.read(id); !bytes.Equal(got, want) {
		r.Fatalf("chunk %d has %s, want %s", id, describeContent(got), describeContent(want))
	}
}

// afterPowerCuts calls check with the stores of several disks that a power cut may leave now.
func (r *intentRig) afterPowerCuts(check func(*intentRig)) {
	r.Helper()
	for seed := range uint64(8) {
		after := r.on(r.fs.Crash(seed))
		must(r, after.open())
		check(after)
	}
}

func (r *intentRig) wantAfterPowerCuts(id backend.ChunkID, want []byte) {
	r.Helper()
	r.afterPowerCuts(func(after *intentRig) { after.want(id, want) })
}

// syncsOf returns the names of the files and directories that do syncs.
func (r *intentRig) syncsOf(do func() error) (synced []string) {
	var mu sync.Mutex
	r.fs.OnCall(func(c crashfs.Call) error {
		mu.Lock()
		defer mu.Unlock()
		if c.Op >= crashfs.OpSyncData {
			synced = append(synced, c.Path)
		}
		return nil
	})
	defer r.fs.OnCall(nil)
	must(r, do())
	return synced
}

func failing(op crashfs.OpKind, path string) func(crashfs.Call) error {
	return func(c crashfs.Call) error {
		if c.Op == op && strings.HasSuffix(c.Path, path) {
			return unix.EIO
		}
		return nil
	}
}

func TestFlushIsOneWriteWhereItWouldTakeSeveralSyncs(t *testing.T) {
	r := newIntentRig(t)
	wantOnly := func(what, path string, do func() error) {
		t.Helper()
		if synced := r.syncsOf(do); len(synced) != 1 || !strings.HasSuffix(synced[0], path) {
			t.Errorf("%s syncs %q, want only %s", what, synced, path)
		}
	}
	wantOnly("a flush of two chunks", ringPath, func() error { return r.flushed(2, 1, 2) })
	wantOnly("a flush of a new chunk", ringPath, func() error { return r.flushed(2, 3) })
	forced := firstBlock(backend.OpWrite, 1, version(3))
	forced.Flags = backend.FlagFUA
	wantOnly("FUA on a logged chunk", ringPath, func() error { return testkit.Do(r.store, forced) })
	must(t, r.store.SetVersions(t.Context(), map[backend.VolumeID]chunkstore.Versions{1: {Head: 2, Snapshots: []uint32{1}}}))
	wantOnly("a flush after a snapshot", ringPath, func() error { return r.flushed(4, 1) })

	must(t, r.flushed(0, 11))
	r.store.CleanIdle()
	must(t, r.flushed(1, 11))
	wantOnly("a flush of one old chunk", "b", func() error { return r.flushed(2, 11) })
}

func TestFlushOfManyBlocksInEachChunkGoesPastTheLog(t *testing.T) {
	for blocks, logs := range map[int]bool{10: true, 11: false} {
		r := newIntentRig(t)
		must(t, errors.Join(r.write(1, content(1, blocks*block)), r.write(2, content(2, blocks*block))))
		synced := r.syncsOf(func() error { return r.store.FlushVolume(1) })
		if (len(synced) == 1) != logs {
			t.Errorf("a flush of twice %d blocks syncs %q", blocks, synced)
		}
		r.wantAfterPowerCuts(2, content(2, blocks*block)[:block])
	}
}

func TestReplayRestoresFlushedWritesAndTheirFiles(t *testing.T) {
	r := newIntentRig(t)
	must(t, r.flushed(2, 3))
	r.afterPowerCuts(func(after *intentRig) {
		after.want(1, version(1))
		after.want(3, version(2))
		if exists(after.fs, ringPath) || exists(after.fs, inUsePath) {
			t.Error("the log is still there after its replay")
		}
	})
}

func TestKillKeepsAnUnflushedWriteOverALoggedOne(t *testing.T) {
	r := newIntentRig(t)
	must(t, r.write(1, version(2)))
	next := r.on(r.fs.Kill())
	must(t, next.open())
	next.want(1, version(2))
	next.wantAfterPowerCuts(1, version(2))
}

// After a clean unmount, or in a copy, the disk has all writes, but the start cannot tell that from a power cut.
func TestNewMountAfterAKillKeepsUnflushedChangesOfLoggedBlocks(t *testing.T) {
	half := slices.Concat(version(2)[:block/2], version(1)[block/2:])
	for name, c := range map[string]struct {
		changes []*backend.Op
		want    []byte
	}{
		"two writes":      {[]*backend.Op{firstBlock(backend.OpWrite, 1, version(2)), firstBlock(backend.OpWrite, 1, version(3))}, version(3)},
		"a partial write": {[]*backend.Op{firstBlock(backend.OpWrite, 1, half[:block/2])}, half},
		"a trim":          {[]*backend.Op{firstBlock(backend.OpTrim, 1, version(0))}, make([]byte, block)},
		"a partial trim":  {[]*backend.Op{firstBlock(backend.OpTrim, 1, half[:block/2])}, slices.Concat(make([]byte, block/2), half[block/2:])},
	} {
		t.Run(name, func(t *testing.T) {
			r := newIntentRig(t)
			for _, op := range c.changes {
				if op.Kind == backend.OpTrim {
					op.Data = nil
				}
				must(t, testkit.Do(r.store, op))
			}
			r.fs = r.fs.Kill()
			must(t, r.fs.SyncAll(storeDir))
			r.wantAfterPowerCuts(1, c.want)
			r.wantAfterPowerCuts(2, version(1))
		})
	}
}

func TestFailedSyncIsReplayedEvenAfterAKill(t *testing.T) {
	r := newIntentRig(t)
	r.fs.OnCall(failing(crashfs.OpSyncData, "01"))
	r.store.CleanIdle()
	if r.store.FlushVolume(1) == nil {
		t.Error("the flush after a failed sync succeeds")
	}
	r.store.TendIntents()
	must(t, r.write(2, version(2)))
	next := r.on(r.fs.Kill())
	must(t, next.open())
	next.want(1, version(1))
	next.want(2, version(2))
}

func TestWritebackThatFailedUnseenIsReplayedAfterAKill(t *testing.T) {
	for _, reporter := range []crashfs.OpKind{crashfs.OpSyncAll, crashfs.OpSyncData} {
		r := newIntentRig(t)
		r.fs.FailWriteback(storeDir+"/01/0000000000000001", unix.EIO)
		next := r.on(r.fs.Kill())
		var reported atomic.Bool
		next.fs.OnCall(func(c crashfs.Call) error {
			if c.Op == reporter && !reported.Swap(true) {
				return unix.EIO
			}
			return nil
		})
		must(t, next.open())
		next.wantAfterPowerCuts(1, version(1))
	}
}

// Chunk 2 has an unflushed write over a logged one, whose note is lost. Chunk 11 of the other volume has none.
func TestReplayAfterAKillFailsTheFlushOfWhatItUndoes(t *testing.T) {
	for _, seen := range []bool{false, true} {
		r := newIntentRig(t)
		must(t, errors.Join(r.flushed(1, 11, 12), r.flushed(2, 11, 12)))
		if seen {
			r.fs.OnCall(failing(crashfs.OpSyncData, "01"))
			if r.store.SyncChunk(1) == nil {
				t.Fatal("the sync has not failed")
			}
		} else {
			r.fs.FailWriteback(storeDir+"/01/0000000000000001", unix.EIO)
		}
		r.fs.OnCall(failing(crashfs.OpWrite, chunkstore.OverwritesSuffix))
		must(t, r.write(2, version(2)))
		next := r.on(r.fs.Kill())
		var reported atomic.Bool
		next.fs.OnCall(func(c crashfs.Call) error {
			if !seen && c.Op == crashfs.OpSyncAll && !reported.Swap(true) {
				return unix.EIO
			}
			return nil
		})
		must(t, next.open())
		next.want(1, version(1))
		next.want(2, version(1))
		if next.store.FlushVolume(1) == nil || next.write(2, version(3)) == nil {
			t.Errorf("seen: %v: the client does not learn that its write was undone", seen)
		}
		must(t, next.flushed(3, 11, 12))
		if seen {
			must(t, next.write(1, version(3))) // A restart ends the poison of the last process.
		}
	}
}

func TestCloseKeepsTheLogOnlyForAChunkThatCannotBeSynced(t *testing.T) {
	for _, fails := range []bool{false, true} {
		r := newIntentRig(t)
		if fails {
			r.fs.OnCall(failing(crashfs.OpSyncData, "01"))
		}
		err := r.store.Close()
		if (err != nil) != fails || exists(r.fs, inUsePath) != fails || exists(r.fs, ringPath) != fails {
			t.Errorf("a sync fails: %v; Close: %v; log in use: %v", fails, err, exists(r.fs, inUsePath))
		}
		r.fs.OnCall(nil)
		must(t, r.open())
		r.want(1, version(1))
		must(t, r.flushed(2, 1, 2))
	}
}

func TestUnloggedChangeRevokesARecordOnlyOnceItIsSynced(t *testing.T) {
	r := newIntentRig(t)
	trim := firstBlock(backend.OpTrim, 1, nil)
	trim.Off, trim.Len = block, block
	must(t, errors.Join(r.write(1, append(version(1), version(2)...)), testkit.Do(r.store, trim)))
	must(t, r.flushed(1, 11, 12))
	r.wantAfterPowerCuts(1, version(1))
	must(t, r.flushed(3, 1))
	r.wantAfterPowerCuts(1, version(3))
}

func TestPartOfABlockIsLoggedAsAWholeBlock(t *testing.T) {
	r := newIntentRig(t)
	must(t, errors.Join(r.write(1, version(2)[:512]), r.store.FlushVolume(1)))
	r.fs.OnCall(failing(crashfs.OpWrite, chunkstore.OverwritesSuffix)) // so that the replay keeps nothing of the next write
	must(t, r.write(1, version(3)))
	r.wantAfterPowerCuts(1, append(version(2)[:512], version(1)[512:]...))
}

func TestFullRingFallsBackToSyncsAndIsReused(t *testing.T) {
	r := newIntentRig(t)
	for v := range uint64(60) {
		if v > 30 {
			r.store.TendIntents()
		}
		must(t, r.flushed(v, 11, 12))
	}
	if synced := r.syncsOf(func() error { return r.flushed(60, 11, 12) }); len(synced) != 1 {
		t.Errorf("after some laps, a flush syncs %q", synced)
	}
	r.afterPowerCuts(func(after *intentRig) {
		after.want(1, version(1))
		after.want(11, version(60))
	})
}

func TestRingThatCannotBeWrittenIsGivenUp(t *testing.T) {
	r := newIntentRig(t)
	r.fs.OnCall(failing(crashfs.OpWrite, ringPath))
	if r.flushed(2, 1, 2) == nil {
		t.Error("a flush succeeds although a replay would undo it")
	}
	r.store.TendIntents()
	must(t, r.store.FlushVolume(1))
	r.wantAfterPowerCuts(1, version(2))
}

func TestRingGoesWhenIdleAndWithADeletedVolume(t *testing.T) {
	r := newIntentRig(t)
	must(t, r.store.Delete(t.Context(), 2, []backend.ChunkRef{{ID: 11, Size: modelChunkSize}}))
	if !exists(r.fs, ringPath) {
		t.Error("the ring has gone with a volume that never used it")
	}
	must(t, r.store.Delete(t.Context(), 1, []backend.ChunkRef{{ID: 1, Size: modelChunkSize}}))
	if exists(r.fs, ringPath) {
		t.Error("the ring keeps the data of a deleted volume")
	}
	r.wantAfterPowerCuts(1, make([]byte, block))

	r = newIntentRig(t)
	r.store.IdleIntents()
	if exists(r.fs, ringPath) || exists(r.fs, inUsePath) {
		t.Error("an idle store has a log")
	}
	r.wantAfterPowerCuts(1, version(1))
}

func TestSmallDiskHasNoRingButTakesAReplay(t *testing.T) {
	r := newIntentRig(t)
	must(t, r.flushed(2, 3))
	r.opts.Reserve = disk.NewReserve(func() (disk.Space, error) { return disk.Space{Total: 1 << 30}, nil })
	r.afterPowerCuts(func(after *intentRig) {
		after.want(3, version(2))
		after.store.TendIntents()
		must(t, after.flushed(3, 1, 2))
		if exists(after.fs, ringPath) {
			t.Error("a full disk has got a ring")
		}
	})
}

func TestReadOnlyOpenRefusesOnlyALogThatNeedsAReplay(t *testing.T) {
	r := newIntentRig(t)
	r.opts.ReadOnly = true
	if err := r.on(r.fs.Crash(1)).open(); !errors.Is(err, backend.ErrReadOnly) {
		t.Errorf("after a power cut: %v", err)
	}
	next := r.on(r.fs.Kill())
	must(t, next.open())
	next.want(1, version(1))
}

func TestLostLogIsRefused(t *testing.T) {
	for what, harm := range map[string]func(*crashfs.FS) error{
		"missing":          func(m *crashfs.FS) error { return m.Remove(ringPath) },
		"damaged header":   func(m *crashfs.FS) error { return m.Flip(ringPath, 20, 0) },
		"damaged in a lap": func(m *crashfs.FS) error { return m.Flip(ringPath, 2*block, 0) },
	} {
		r := newIntentRig(t)
		must(t, r.flushed(2, 1, 2))
		after := r.on(r.fs.Crash(1))
		must(t, harm(after.fs))
		if err := after.open(); !errors.Is(err, chunkstore.ErrIntentsLost) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// The rig's record has the pages 1 to 3 of the ring.
func TestDamagedLastRecordIsReportedOrRefused(t *testing.T) {
	wantReported := func(r *intentRig, damageAt int64, want ...backend.ChunkID) {
		t.Helper()
		after := r.on(r.fs.Crash(1))
		var got []backend.ChunkID
		after.opts.Recomputed = func(_ backend.VolumeID, id backend.ChunkID, _ []int) { got = append(got, id) }
		must(t, errors.Join(after.fs.Flip(ringPath, damageAt, 0), after.open()))
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("damage at %d: the start reports the chunks %v, want %v", damageAt, got, want)
		}
	}
	r := newIntentRig(t)
	for _, at := range []int64{block, block + 7, 2 * block, 4*block - 1} {
		wantReported(r, at, 1, 2)
	}
	must(t, r.store.SyncChunk(2))
	wantReported(r, 5*block-1, 2) // its revocation
	wantReported(r, 5*block)

	r.store.TendIntents()
	after := r.on(r.fs.Crash(1))
	must(t, after.fs.Flip(ringPath, 5*block-1, 0))
	if err := after.open(); !errors.Is(err, chunkstore.ErrIntentsLost) {
		t.Errorf("after a pause: %v", err)
	}
}

func TestIntentLogThatHasLostItsEndIsRefused(t *testing.T) {
	r := newIntentRig(t)
	must(t, r.store.SyncChunk(2))
	r.store.TendIntents()
	r.store.TendIntents()
	for _, pages := range []int64{1, 4} {
		after := r.on(r.fs.Crash(1))
		ring, err := after.fs.Open(ringPath)
		must(t, err)
		_, err = ring.WriteAt(make([]byte, 8*block), pages*block)
		must(t, errors.Join(err, ring.SyncData(), ring.Close()))
		if err := after.open(); !errors.Is(err, chunkstore.ErrIntentsLost) {
			t.Errorf("with zeros after %d pages: %v", pages, err)
		}
	}
}

func TestDamagedChunkDoesNotStopTheReplay(t *testing.T) {
	r := newIntentRig(t)
	after := r.on(r.fs.Crash(1))
	must(t, after.fs.Flip(storeDir+"/01/0000000000000001", 20, 0))
	must(t, after.open())
	after.want(2, version(1))
}

// Each writer raises the version of its own chunk, and the log's background work runs by itself. A power cut must leave
// at least the version that was durable before it.
func TestIntentLogUnderConcurrentFlushes(t *testing.T) {
	ids := []backend.ChunkID{1, 2, 3, 11, 12}
	r := &intentRig{T: t, fs: crashfs.New(crashfs.Options{Unit: block}), opts: smallOptions()}
	r.opts.Intents = chunkstore.IntentLog{Path: ringPath, MaxBytes: 96 * block}
	r.opts.MaxOpenChunks, r.opts.TableMemory = 0, 0
	must(t, r.open())
	r.store.TendIntents()
	durable := make([]atomic.Uint64, len(ids))
	cut := func(seed uint64) {
		var least []uint64
		for i := range durable {
			least = append(least, durable[i].Load())
		}
		after := r.on(r.fs.Crash(seed))
		must(t, after.open())
		defer after.store.Close()
		for i, id := range ids {
			if got := binary.LittleEndian.Uint64(after.read(id)); got < least[i] {
				t.Errorf("chunk %d has write %d, but %d was durable", id, got, least[i])
			}
		}
	}
	var writers sync.WaitGroup
	cuts := make(chan uint64)
	for i, id := range ids {
		writers.Go(func() {
			random := rand.New(rand.NewPCG(uint64(i), 0))
			for v := range uint64(tier.Size(200, 2000)) {
				op := firstBlock(backend.OpWrite, id, content(v+1, block))
				op.Flags = backend.Flags(random.IntN(2)) * backend.FlagFUA
				err := testkit.Do(r.store, op)
				if op.Flags == 0 {
					err = errors.Join(err, r.write(id+4, op.Data), r.store.FlushVolume(op.Volume)) // two chunks need the log
				}
				if err != nil {
					t.Error(err)
					return
				}
				durable[i].Store(v + 1)
				switch random.IntN(50) {
				case 0:
					r.store.CleanIdle()
				case 1:
					cuts <- v
				case 2:
					if i == 0 {
						_ = r.store.CleanAll(t.Context()) // which retires the ring
					}
				}
			}
		})
	}
	go func() {
		writers.Wait()
		close(cuts)
	}()
	for seed := range cuts {
		cut(seed)
	}
	t.Logf("%d records", r.store.Stats().IntentWrites)
}
