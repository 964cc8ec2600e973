//go:build planted && !race

package simcluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/internal/problem"
	mdsbackup "github.com/opencurve/curve-nbd/storage/mds/backup"
	"github.com/opencurve/curve-nbd/testkit/virtual"
	"github.com/opencurve/curve-nbd/volume"
)

// A backup of the metadata is taken at a random moment of a random history, and restored at its end. All volumes and
// snapshots are then read: before the restore is accepted, after an attempt that gives nothing up, and after all that
// is kept was given up. The flags -first and -seeds choose the seeds.
func TestRestoredMetadataGiveRightBytesOrAnError(t *testing.T) {
	count := uint64(200)
	if testing.Short() {
		count = 3
	}
	for i := range cmp.Or(*seeds, count) {
		t.Run(fmt.Sprint("seed ", *firstSeed+i), func(t *testing.T) { restoreAfter(t, *firstSeed+i, (*restoreRun).makeHistory) })
	}
}

// No copyset took part in the snapshot of an unwritten clone, so a restore brings it back after its removal.
func TestRollbackToARevivedSnapshotUndoesZerosThatHaveMoved(t *testing.T) {
	restoreAfter(t, *firstSeed, func(r *restoreRun) {
		r.midway = func() {}
		r.must(r.create())
		r.must(errors.Join(r.snapshot(r.all[0]), r.clone(r.all[0])))
		clone := r.all[2]
		r.must(errors.Join(r.snapshot(clone), r.openVolume(clone)))
		r.takeBackup()
		clear(clone.blocks)
		r.must(clone.owner.do(&volume.Request{Op: backend.OpZero, Len: volumeBytes}))
		r.must(errors.Join(r.unburden(clone), r.move(clone)))
	})
}

// A snapshot from before a flatten still reads from the source. So it is lost with that source, while its volume is not.
func TestFlattenedCloneOutlivesASourceThatWasGivenUp(t *testing.T) {
	restoreAfter(t, *firstSeed, func(r *restoreRun) {
		r.midway = func() {}
		r.must(r.create())
		source := r.all[0]
		r.must(errors.Join(r.snapshot(source), r.clone(source)))
		clone := r.all[2]
		r.must(errors.Join(r.snapshot(clone), r.flatten(clone), r.closeVolume(clone)))
		r.takeBackup()
		r.must(errors.Join(r.moveSegments(source, false), r.closeVolume(source)))
	}, func(r *restoreRun) {
		if source, clone := r.all[0].id, r.all[2].id; !slices.Contains(r.givenUp, source) || slices.Contains(r.givenUp, clone) {
			r.t.Errorf("%v were given up, want %v and not %v", r.givenUp, source, clone)
		}
	})
}

// The marks in the old pool say which of the recorded copies have replaced the segments.
func TestRestoreRepeatsTheSwitchOfABatch(t *testing.T) {
	restoreAfter(t, 2, func(r *restoreRun) {
		r.must(errors.Join(r.addPool(), r.create()))
		v := r.all[0]
		for i := range v.blocks {
			v.blocks[i] = 7
			r.must(v.owner.write(int64(i)*chunkBytes, bytes.Repeat([]byte{7}, blockBytes)))
		}
		r.must(errOf(r.meta.BeginMove(r.life, v.id, secondPool, 0)))
		calls := 0
		r.must(volume.Opens(func(ctx context.Context, step func(*volume.Volume) error) error {
			calls++
			if calls == 2 { // the first pass has ended
				r.takeBackup()
			}
			return v.owner.only(ctx, step)
		}).Move(r.life, []backend.SegmentIndex{0, 1, 2, 3}, noProgress))
		v.moved, v.touched = true, true
		r.must(errors.Join(r.meta.EndMove(r.life, v.id), r.closeVolume(v)))
	}, func(r *restoreRun) {
		if len(r.givenUp) > 0 {
			r.t.Errorf("%v were given up", r.givenUp)
		}
	})
}

// The purged source of a clone goes back to the snapshot of that clone. Restored metadata must not show it so.
func TestPurgeFreesWhatNoCloneReadsAndARestoreKnowsOfIt(t *testing.T) {
	restoreAfter(t, *firstSeed, func(r *restoreRun) {
		r.midway = func() {}
		r.must(r.create())
		source := r.all[0]
		usage := func() (bytes int64) {
			time.Sleep(10 * time.Second)
			segments, err := r.meta.Segments(r.life, source.id)
			r.must(err)
			for batch := range backend.ChunkBatches(segments) {
				n, err := r.operator.Usage(r.life, batch)
				bytes += n
				r.must(err)
			}
			return bytes
		}
		r.must(errors.Join(r.write(source), r.snapshot(source), r.clone(source)))
		cloned := usage()
		for range 2 {
			r.must(errors.Join(r.write(source), r.snapshot(source)))
			r.must(source.owner.write(0, r.noise(volumeBytes/4)))
			r.must(source.owner.write(volumeBytes/4*3, r.noise(volumeBytes/4)))
			r.must(source.owner.do(&volume.Request{Op: backend.OpFlush}))
			for i := range source.blocks {
				source.blocks[i] = 7
				r.must(source.owner.write(int64(i)*chunkBytes, bytes.Repeat([]byte{7}, blockBytes)))
			}
		}
		r.takeBackup()
		full := usage()
		r.must(errors.Join(r.remove(source), unless(backend.ErrBusy, r.purge(source))))
		if left := usage(); left > cloned+(full-cloned)/4 {
			r.t.Errorf("the volume took %d bytes when it was cloned and %d in the end, and its purge leaves %d", cloned, full, left)
		}
	}, func(r *restoreRun) {
		if names := r.listed(); names[r.all[0].id] != "" || names[r.all[2].id] == "" {
			r.t.Errorf("the volumes are %v", names)
		}
	})
}

// restoreAfter runs a history that takes a backup of the metadata, restores that backup, and checks the outcome.
func restoreAfter(t *testing.T, seed uint64, makeHistory func(*restoreRun), further ...func(*restoreRun)) {
	planted.Simulate()
	virtual.Run(t, func(t *testing.T) {
		r := newRestoreRun(t, seed)
		if isEncrypted(seed) {
			r.encrypt()
		}
		defer func() {
			r.close()
			if t.Failed() || r.failed() {
				t.Error(r.violations, r.text.String())
			}
		}()
		r.must(r.startSettled())
		makeHistory(r)
		r.restore()
		r.acceptAndCheck()
		for _, check := range further {
			check(r)
		}
	})
}

func newRestoreRun(t *testing.T, seed uint64) *restoreRun {
	r := &restoreRun{t: t, history: history{nemesis: &nemesis{cluster: newCluster(seed, "", t.TempDir()), copysets: firstCopysets}}}
	r.mdsCount, r.firstServers, r.replicas, r.offlineAfter, r.recycleKeep = 1, 1, 1, time.Hour, time.Hour
	return r
}

type restoreRun struct {
	history
	t      *testing.T
	backup bytes.Buffer
	// givenUp has the volumes whose newer data the operator has given up.
	givenUp []backend.VolumeID
}

func (r *restoreRun) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *restoreRun) makeHistory() {
	untilBackup := 1 + below(r.cluster, 30)
	r.midway = func() {
		untilBackup--
		if untilBackup == 0 {
			r.takeBackup()
		}
	}
	for end := -below(r.cluster, 30); untilBackup > end; r.midway() {
		r.must(r.step())
	}
	for _, v := range r.all {
		if r.oneIn(2) {
			r.must(r.closeVolume(v))
		}
	}
}

func (r *restoreRun) takeBackup() {
	from, err := r.meta.MetadataSource(r.life)
	if err == nil {
		err = from.Copy(r.life, &r.backup)
	}
	r.log.Info("COMMAND: backup")
	if err != nil {
		r.t.Error(err)
	}
	for _, v := range r.all {
		v.atBackup, v.touched, v.moved = slices.Clone(v.blocks), v.deleted, false
		v.sinceBackup = [][]byte{v.atBackup}
	}
}

// restore replaces the MDS by one whose recycle bin expires at once, and gives the gateways time to resume.
func (r *restoreRun) restore() {
	old := r.mds[0]
	old.stop(false)
	<-old.process.Load().closed
	dir := filepath.Join(r.tempDir, old.host)
	r.must(os.RemoveAll(dir))
	r.must(mdsbackup.RestoreCopy(time.Now(), filepath.Join(dir, "meta.db"), time.Now(), func(w io.Writer) error { return errOf(r.backup.WriteTo(w)) }))
	r.record.mu.Lock()
	r.record.init() // The new MDS begins a new raft log.
	r.record.mu.Unlock()
	r.recycleKeep = time.Millisecond
	r.mds[0] = r.newMachine(old.host, "", (*process).runMDS)
	time.Sleep(8 * time.Second)
}

func (r *restoreRun) acceptAndCheck() {
	ctx, cancel := context.WithTimeout(r.life, time.Hour) // A call without a deadline would not wait for the gateways.
	defer cancel()
	needed := r.neededData()
	if r.oneIn(2) { // Opens leave marks in the metadata, which nothing may depend on.
		r.checkAll("before the restore is accepted", r.oneIn(2))
	}
	refusal := r.meta.AcceptRestore(ctx)
	r.must(unless(backend.ErrBusy, refusal))
	time.Sleep(time.Second)
	left := r.neededData()
	if freed := slices.DeleteFunc(needed, func(what string) bool { return slices.Contains(left, what) }); len(freed) > 0 {
		r.t.Errorf("nothing was given up, but these were freed: %q", freed)
	}
	if refusal != nil && r.oneIn(2) {
		r.checkAll("after a refusal", r.oneIn(2))
	}
	found, err := r.meta.Restore(ctx)
	r.must(err)
	if (refusal != nil) != (len(found.Kept) > 0) {
		r.t.Errorf("accepting ends with %v, and %+v is kept", refusal, found.Kept)
	}
	for i, k := range found.Kept {
		r.givenUp = append(r.givenUp, k.Volume)
		if err := r.meta.AcceptRestoreGivingUp(ctx, r.givenUp[i:]); err != nil && (i == len(found.Kept)-1 || !errors.Is(err, backend.ErrBusy)) {
			r.t.Fatalf("give up %+v: %v", k, err)
		}
	}
	time.Sleep(time.Second)
	r.checkAll(whenAccepted, true)
	r.checkDerived()
}

const whenAccepted = "after the restore is accepted"

// neededData describes the chunks and snapshots that the copysets keep, and that no command has deleted.
func (r *restoreRun) neededData() (all []string) {
	copysets, err := r.meta.Copysets(r.life)
	r.must(err)
	for _, c := range copysets {
		chunks, err := r.operator.List(r.life, c.ID, 0, backend.MaxLayeredChunk)
		r.must(err)
		versions, err := r.operator.Versions(r.life, c.ID, nil)
		r.must(err)
		for _, v := range r.having(func(v *tracked) bool { return !v.deleted }) {
			if of, version := v.id.Split(); version != 0 && version <= versions[of] {
				gone, err := r.operator.FindDeleted(r.life, c.ID, []backend.VolumeID{v.id})
				r.must(err)
				if len(gone) == 0 {
					all = append(all, fmt.Sprint(v.id, " on ", c.ID))
				}
			}
			for _, chunk := range chunks {
				if chunk.Volume != v.id {
					continue
				}
				fenced, err := r.operator.FindFenced(r.life, c.ID, []backend.ChunkID{chunk.ID})
				r.must(err)
				if len(fenced) == 0 {
					all = append(all, fmt.Sprint(chunk.ID, " of ", v.id))
				}
			}
		}
	}
	return all
}

// listed returns the names of the active volumes and their snapshots.
func (r *restoreRun) listed() map[backend.VolumeID]string {
	volumes, err := r.meta.Volumes(r.life, "")
	r.must(err)
	snapshots, err := r.meta.ListSnapshots(r.life, "")
	r.must(err)
	names := map[backend.VolumeID]string{}
	for _, info := range append(volumes, snapshots...) {
		names[info.ID] = info.Name
	}
	return names
}

// checkAll reads every volume and snapshot. withBin recovers all of the recycle bin first.
func (r *restoreRun) checkAll(when string, withBin bool) {
	r.log.Info("COMMAND: check " + when)
	bin, err := r.meta.Recycled(r.life)
	r.must(err)
	for i := 0; i < len(bin) && withBin; i++ {
		r.must(unless(backend.ErrBusy, errOf(r.meta.RecoverVolume(r.life, bin[i].ID, ""))))
	}
	names := r.listed()
	for _, v := range r.all {
		name, isListed := names[v.id]
		unharmed := when == whenAccepted && v.atBackup != nil && !v.deleted && !r.wasGivenUp(v)
		mustRead := (isListed || withBin) && (v.undisturbed() || unharmed) || isListed && v.owner != nil && !v.stranded()
		err := backend.ErrNotFound
		if isListed {
			err = r.check(when, v, name)
		}
		if err != nil && mustRead {
			r.t.Errorf("%s, %v must be readable: %v", when, v.id, err)
		} else if err != nil && isListed && v.of == nil && !v.deleted && !r.isProblem(name) {
			r.t.Errorf("%s, %v is no problem, although: %v", when, v.id, err)
		}
	}
}

// wasGivenUp says whether the operator has named a volume. A snapshot goes with its volume, and with a source that has
// moved.
func (r *restoreRun) wasGivenUp(v *tracked) bool {
	return slices.ContainsFunc(r.all, func(named *tracked) bool {
		return slices.Contains(r.givenUp, named.id) && (named == cmp.Or(v.of, v) || named.moved && v.of.readsFrom(named))
	})
}

func (r *restoreRun) isProblem(name string) bool {
	all, err := r.meta.MDS(r.life)
	r.must(err)
	return slices.ContainsFunc(all[0].Problems.All(), func(p problem.Problem) bool { return p.Subject == problem.Volume.Named(name) })
}

// check reads a volume without a lease, and then as its owner. It returns the last error that the owner got.
func (r *restoreRun) check(when string, v *tracked, name string) error {
	g := r.anyGateway()
	if v.of == nil {
		if o, err := g.follow(name); err == nil {
			_ = r.compare(when+", without a lease", v, o) // It may have to wait for the first open.
			r.must(o.Close(r.life))
		}
	}
	if v.owner != nil {
		return r.compare(when, v, v.owner)
	}
	o, err := g.open(name, backend.OpenTakeOver, nil)
	if err != nil {
		return err
	}
	defer o.close()
	return r.compare(when, v, o)
}

// compare fails the test if the extents or a read of an open show wrong bytes, and returns the last error of these.
func (r *restoreRun) compare(when string, v *tracked, o *open) (failed error) {
	for i := range o.Size() / chunkBytes {
		extents, err := o.Extents(r.life, i*chunkBytes, blockBytes, 1, nil)
		failed = cmp.Or(err, failed)
		if err == nil && extents[0].Hole && !r.allows(v, i, 0) {
			r.t.Errorf("%s, block %d of %v is a hole, want that of %v", when, i, v.id, v.blocks)
		}
	}
	for i := range o.Size() / chunkBytes {
		data, err := o.read(i*chunkBytes, blockBytes)
		failed = cmp.Or(err, failed)
		if err == nil && (!r.allows(v, i, data[0]) || bytes.Count(data, data[:1]) != len(data)) {
			r.t.Errorf("%s, block %d of %v has %d, want that of %v", when, i, v.id, data[0], v.blocks)
		}
	}
	return failed
}

// allows says whether a block may have a byte. That is the last acknowledged one, unless no chunk is left to show it:
// the volume was purged or given up, or the zeros of a former clone have moved. Any since the backup will do then.
func (r *restoreRun) allows(v *tracked, block int64, b byte) bool {
	if !v.deleted && !slices.Contains(r.givenUp, v.id) && !(v.moved && v.source != nil && v.blocks[block] == 0) {
		return b == v.blocks[block]
	}
	return b == v.blocks[block] || slices.ContainsFunc(v.sinceBackup, func(state []byte) bool { return block < int64(len(state)) && state[block] == b })
}

// checkDerived sees to it that no new snapshot, clone or rollback turns what cannot be read into wrong bytes.
func (r *restoreRun) checkDerived() {
	names := r.listed()
	for _, v := range r.having(func(v *tracked) bool { return names[v.id] != "" }) {
		name := names[v.id]
		if v.of == nil {
			r.must(r.closeVolume(v))
			if errOf(r.meta.CreateSnapshots(r.life, []string{name + "@new"})) == nil {
				r.checkAs("in a new snapshot", v, name+"@new")
			}
			continue
		}
		if clone, err := r.meta.CloneVolume(r.life, v.id, r.newName()); err == nil {
			r.checkAs("in a new clone", v, clone.Name)
		}
		if r.anyGateway().rollBack(names[v.of.id], name) == nil {
			grown := &tracked{id: v.id, blocks: slices.Concat(v.blocks, make([]byte, len(v.of.blocks)))}
			r.checkAs("after a rollback", grown, names[v.of.id])
		}
	}
}

// checkAs demands that what has a name reads as a model says.
func (r *restoreRun) checkAs(when string, v *tracked, name string) {
	o, err := r.anyGateway().open(name, backend.OpenExclusive, nil)
	r.must(err)
	defer o.close()
	r.must(r.compare(when, v, o))
}
