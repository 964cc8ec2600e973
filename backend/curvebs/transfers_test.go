package curvebs_test

import (
	"context"
	"encoding/json"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/schedule"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/mirror"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// serve runs a function until the end of the test.
func (r *rig) serve(serve func(context.Context)) {
	ctx, cancel := context.WithCancel(r.Context())
	var serving sync.WaitGroup
	serving.Go(func() { serve(ctx) })
	r.Cleanup(func() {
		cancel()
		serving.Wait()
	})
}

// backUp makes a backup of v. It returns the result, and how many chunks were read.
func (r *rig) backUp(b backups, place backup.Target) (made api.Backup, chunks int64) {
	r.Helper()
	_, before := r.fake.Traffic()
	started, err := b.Create(r.Context(), r.name("v"), place)
	r.must(err)
	r.await(b, started, task.Done)
	done, err := b.tasks.Wait(r.Context(), started.ID, 0)
	r.must(err)
	r.must(json.Unmarshal(done.Result, &made))
	if r.HasSnapshot(r.path("v")) {
		r.Error("the backup has left its snapshot")
	}
	_, after := r.fake.Traffic()
	return made, (after - before) / chunk
}

// restoreToOwn returns a disk in a data directory with the contents of a backup.
func (r *rig) restoreToOwn(place backup.Target, name string) disk {
	own := r.ownStore()
	g := gateway.New(own.Meta(), own.Chunks(), gateway.Options{})
	r.Cleanup(func() { _ = g.Close(context.Background()) })
	b := r.backupsOf(g, own.Meta())
	started, err := b.Restore(r.Context(), place, name, "restored", false)
	r.must(err)
	r.await(b, started, task.Done)
	handle, err := g.Open(r.Context(), "restored")
	r.must(err)
	return disk{handle, r}
}

func TestBackupReadsOnlyTheChunksThatAnyClientHasChanged(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		records, place := r.newRecords(), backup.Target{Location: objects.Location{URL: r.TempDir()}}
		h := r.host("a", records)
		b := r.backupsOf(h.Gateway, h.cluster.Meta())
		h.create("v")
		theirs := r.Open(r.path("v"))
		for i := range int64(4) {
			theirs.Put(i*chunk, 1)
		}
		theirs.Refresh()
		first, all := r.backUp(b, place)
		theirs.Refresh()
		theirs.Put(chunk, 2)
		second, byThem := r.backUp(b, place)
		theirs.Close()

		b.stop()
		h.crash()
		h = r.host("a", records)
		b = r.backupsOf(h.Gateway, h.cluster.Meta())
		h.open("v").put(2*chunk, 3)
		third, byUs := r.backUp(b, place)
		if all != 4 || byThem != 1 || byUs != 1 || first.WhyAllRead == "" || third.WhyAllRead != "" {
			r.Errorf("the backups have read %d, %d and %d chunks: %q, %q", all, byThem, byUs, first.WhyAllRead, third.WhyAllRead)
		}
		d := r.restoreToOwn(place, second.Name)
		if got := d.Info().BlockSize; got != backend.DefaultBlockSize {
			r.Errorf("the restored volume has blocks of %d bytes", got)
		}
		for i, want := range []byte{1, 2, 1, 1, 0} {
			d.has(int64(i)*chunk, want)
		}
		r.must(errOf(b.Remove(r.Context(), place, first.Name)))
		h.unpin("v@" + third.Snapshot)
		if last, read := r.backUp(b, place); read != 4 || last.WhyAllRead == "" {
			r.Errorf("without its bookmark a backup has read %d chunks: %q", read, last.WhyAllRead)
		}
	})
}

func TestSnapshotOfABackupThatNeverStartedIsRemoved(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		records := r.newRecords()
		h := r.host("a", records)
		h.create("v")
		r.must(h.pin("v@backup-01234567-20270108-120000.000"))
		h.crash()
		h = r.host("a", records)
		r.serve(r.backupsOf(h.Gateway, h.cluster.Meta()).Serve)
		time.Sleep(time.Minute)
		if r.HasSnapshot(r.path("v")) {
			r.Error("the snapshot is left")
		}
	})
}

// countedBackups is a schedule.Backups that only counts.
type countedBackups struct{ atomic.Int32 }

func (*countedBackups) IsLocal(context.Context, string) (bool, error) { return false, nil }
func (*countedBackups) LastScheduled(context.Context, backend.VolumeInfo, string) (time.Time, error) {
	return time.Time{}, nil
}
func (c *countedBackups) StartScheduled(context.Context, string, string, schedule.Keep) (string, error) {
	c.Add(1)
	return "", nil
}

func TestScheduleOutlivesItsGatewayAndIsLeftToItsUser(t *testing.T) {
	simulated(t, v126, func(r *rig) {
		records := r.newRecords()
		scheduler := func(h *host, group string, b *countedBackups) *schedule.Scheduler {
			return schedule.New(schedule.Options{Meta: h.cluster.Meta(), Snapshots: h.Gateway, Backups: b, Group: group, Logger: quietLog})
		}
		var ours, others countedBackups
		h := r.host("a", records)
		r.must(errOf(h.CreateVolume(r.Context(), backend.VolumeSpec{Name: "elsewhere/v", Size: size})))
		every := schedule.Schedule{Volume: "elsewhere/v", Every: time.Hour, Keep: schedule.Keep{Last: 2}}
		r.fails(scheduler(h, "alice", &ours).Set(r.Context(), every), backend.ErrNotSupported, "--curve-snapshot-server")
		every.Target = "s3"
		r.must(scheduler(h, "alice", &ours).Set(r.Context(), every))
		h.crash()
		r.serve(scheduler(r.host("b", records, asRoot), "root", &others).Serve)
		time.Sleep(time.Minute)
		r.serve(scheduler(r.host("a", records), "alice", &ours).Serve)
		time.Sleep(time.Hour)
		if ours.Load() != 2 || others.Load() != 0 {
			r.Errorf("its user has taken %d turns, and another %d", ours.Load(), others.Load())
		}
	})
}

// site is a gateway with mirrors.
type site struct {
	*mirror.Service
	uri     string
	offline atomic.Bool
}

func (r *rig) siteOf(g *gateway.Gateway, meta backend.Meta) *site {
	s := new(site)
	s.Service = mirror.New(mirror.Options{Gateway: g, Meta: meta, Name: "a", Now: time.Now, Log: quietLog,
		Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
			if s.offline.Load() {
				return nil, net.ErrClosed
			}
			return virtual.Dial(ctx, address)
		}})
	l, err := virtual.Listen("127.0.0.1:0")
	r.must(err)
	server := nbd.NewServer(g, nbd.Options{Mirrors: s.Accept})
	s.uri = "nbd://" + l.Addr().String() + "/"
	r.serve(func(ctx context.Context) {
		defer context.AfterFunc(ctx, func() { _ = server.Shutdown(ctx) })()
		_ = server.Serve(l)
	})
	return s
}

func TestMirrorLeadsOutOfCurveBS(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		ctx, name, own := r.Context(), r.name("v"), r.ownStore()
		h, g := r.host("a", r.newRecords()), gateway.New(own.Meta(), own.Chunks(), gateway.Options{})
		r.Cleanup(func() { _ = g.Close(context.Background()) })
		here, there := r.siteOf(h.Gateway, h.cluster.Meta()), r.siteOf(g, own.Meta())
		d := h.newDisk()
		d.put(0, 1)
		d.put(chunk, 1)
		r.must(errOf(here.Set(ctx, mirror.Settings{Volumes: []string{name}, To: []string{there.uri}})))
		sync := func(want int64) {
			r.Helper()
			_, before := r.fake.Traffic()
			r.must(errOf(here.Sync(ctx, name)))
			if _, after := r.fake.Traffic(); after-before != want*chunk || r.HasSnapshot(r.path("v")) {
				r.Errorf("the round has read %d bytes, want %d chunks and no snapshot left", after-before, want)
			}
		}
		sync(2)
		sync(0)
		d.put(chunk, 2)
		r.backUp(r.backupsOf(h.Gateway, h.cluster.Meta()), backup.Target{Location: objects.Location{URL: r.TempDir()}})
		sync(1)

		// A round that the other site does not take keeps no backup waiting.
		d.put(0, 3)
		cut, cancel := context.WithCancel(ctx)
		r.fake.SlowDown("ListSnapShot", time.Second)
		time.AfterFunc(1500*time.Millisecond, cancel)
		_, _ = here.Sync(cut, name)
		r.fake.SlowDown("", 0)
		left := r.HasSnapshot(r.path("v"))
		here.offline.Store(true)
		for range 2 {
			r.fails(errOf(here.Sync(ctx, name)), backend.ErrUnreachable)
			time.Sleep(2 * time.Minute)
		}
		here.offline.Store(false)
		if !left || r.HasSnapshot(r.path("v")) {
			r.Errorf("the round had its snapshot: %v; it still has it", left)
		}

		r.fails(errOf(here.Demote(ctx, name, false)), backend.ErrBusy)
		d.put(segment, 4)
		d.Release()
		r.fails(errOf(h.RemoveVolume(ctx, name, false)), backend.ErrBusy, "volume mirror rm")
		r.must(errOf(here.Demote(ctx, name, false)))
		r.must(errOf(there.Promote(ctx, name, false)))
		handle, err := g.Open(ctx, name)
		r.must(err)
		for off, want := range map[int64]byte{0: 3, chunk: 2, segment: 4} {
			disk{handle, r}.has(off, want)
		}
		r.fails(errOf(h.Open(ctx, name)), backend.ErrBusy, "handed over")
		if r.fake.CanWrite(r.path("v")) || r.HasSnapshot(r.path("v")) || len(here.Troubles()) > 0 {
			r.Error("the old volume can be written, has a snapshot, or is in trouble")
		}
		r.fails(errOf(there.Set(ctx, mirror.Settings{Volumes: []string{name}, To: []string{here.uri}})), backend.ErrNotSupported, "takes no rounds")
		r.must(errOf(here.Remove(ctx, name)))
		if left, err := h.Snapshots(ctx, name); len(left) != 1 || err != nil || !r.fake.CanWrite(r.path("v")) {
			r.Errorf("after the mirror the snapshots are %v, %v", left, err)
		}
	})
}

func TestMirrorOfAVolumeThatWasReplacedLeavesTheNewOneAloneAndCanBeEnded(t *testing.T) {
	simulated(t, curvetest.Options{}, func(r *rig) {
		ctx, name, own := r.Context(), r.name("v"), r.ownStore()
		h, g := r.host("a", r.newRecords()), gateway.New(own.Meta(), own.Chunks(), gateway.Options{})
		r.Cleanup(func() { _ = g.Close(context.Background()) })
		here, there := r.siteOf(h.Gateway, h.cluster.Meta()), r.siteOf(g, own.Meta())
		h.create("v")
		r.must(errOf(here.Set(ctx, mirror.Settings{Volumes: []string{name}, To: []string{there.uri}})))
		r.must(errOf(here.Sync(ctx, name)))
		r.Remove(r.path("v"))
		h.create("v")
		r.fails(errOf(here.Sync(ctx, name)), backend.ErrNotFound, "volume mirror rm")
		r.must(errOf(here.Remove(ctx, name)))
		if left, err := here.List(ctx, ""); len(left) > 0 || err != nil || r.HasSnapshot(r.path("v")) {
			r.Errorf("a snapshot or a mirror is left: %v, %v", left, err)
		}
	})
}
