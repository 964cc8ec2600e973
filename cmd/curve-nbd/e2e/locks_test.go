package e2e

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// lockedChunk is the size of the chunks in these tests, whose volumes have four.
const lockedChunk = 1 << 20

func (g *gateway) createSmall(volume string) {
	g.must("volume", "create", volume, "--size", "4M", "--chunk-size", "1M", "--segment-size", "4M")
}

// writeAt writes some blocks to a volume and to its model.
func (g *gateway) writeAt(volume string, model []byte, off int, text string) {
	g.t.Helper()
	data := bytes.Repeat([]byte(text), 4096)
	copy(model[off:], data)
	conn := g.open(volume)
	must(g.t, errors.Join(conn.Write(g.t.Context(), data, uint64(off), 0), conn.Disconnect(g.t.Context())))
}

func (g *gateway) wantContents(name string, model []byte) {
	g.t.Helper()
	conn, got := g.open(name), make([]byte, len(model))
	if err := conn.Read(g.t.Context(), got, 0, 0); err != nil || !bytes.Equal(got, model) {
		g.t.Fatalf("%s does not have its data (%v)", name, err)
	}
	must(g.t, conn.Disconnect(g.t.Context()))
}

// addPool adds a pool of one disk.
func (f *fleet) addPool(name string) {
	must(f.t, f.meta.CreatePool(f.t.Context(), backend.Pool{Name: name, Replicas: 1, Domain: backend.DomainDisk}))
	launch(f.t, nil, "chunkserver", "--data-dir", filepath.Join(f.dir, name), "--mds", f.mds.listen, "--pool", name,
		"--listen", freeAddress(f.t), "--peer-listen", freeAddress(f.t), "--reserve", "64M").address("chunkserver")
	f.await("the pool serves", func(ctx context.Context) bool {
		all, _ := f.meta.Copysets(ctx)
		return len(all) > f.o.copysets && !slices.ContainsFunc(all, func(c backend.CopysetInfo) bool { return c.Leader == 0 })
	})
}

var _ = tier.Add(TestLockedSnapshotOutlivesAStolenGateway, tier.Quick)

func TestLockedSnapshotOutlivesAStolenGateway(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 2, anonymous: true})
	g := f.serve()
	f.addPool("bulk")
	// The snapshot has a block of its source, one of its own, one of an older snapshot, and a chunk that nobody has written.
	model := make([]byte, 4*lockedChunk)
	g.createSmall("image")
	g.writeAt("image", model, 0, "image")
	g.must("volume", "snapshot", "create", "image@1")
	g.must("volume", "clone", "image@1", "db")
	g.writeAt("db", model, lockedChunk, "older")
	g.must("volume", "snapshot", "create", "db@older")
	g.writeAt("db", model, 2*lockedChunk, "own")
	made := mustJSON[[]api.Volume](g, "volume", "snapshot", "create", "db@locked", "--lock", "1h")[0]
	g.must("volume", "snapshot", "rm", "db@older")
	wantExit(t, g.cli("volume", "move", "image", "--pool", "bulk"), exitBusy, "volume clone --full")
	g.stop()

	attackAsGateway(t, f.mds.listen, made.Name)
	volume, _ := backend.VolumeID(made.ID).Split()
	if _, err := f.meta.PurgeVolume(t.Context(), volume); !errors.Is(err, backend.ErrBusy) {
		t.Errorf("an admin's purge: %v", err)
	}
	if !testing.Short() { // what the servers only have in memory must not hide a loss
		for _, s := range f.byName() {
			f.terminate(s)
			f.start(s)
		}
	}

	g = f.serve()
	g.must("volume", "recover", "db")
	if now := mustJSON[api.Volume](g, "volume", "info", made.Name); now.ID != made.ID || now.CreatedAt != made.CreatedAt || now.LockedUntil == "" {
		t.Errorf("%+v has become %+v", made, now)
	}
	g.wantContents(made.Name, model)
	g.must("volume", "clone", made.Name, "copy")
	g.wantContents("copy", model)
	g.must("volume", "snapshot", "rollback", made.Name)
	g.wantContents("db", model)
	g.writeAt("db", model, 3*lockedChunk, "later")
	g.wantContents("db", model)
}

var _ = tier.Add(TestLocksLetOtherVolumesWriteAndMove, tier.Quick)

func TestLocksLetOtherVolumesWriteAndMove(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 1, anonymous: true})
	g := f.serve()
	f.addPool("bulk")
	model := make([]byte, 4*lockedChunk)
	g.createSmall("db")
	g.createSmall("other")
	g.writeAt("other", model, 0, "before")
	g.must("volume", "snapshot", "create", "other@a")
	th, id := newThief(t, f.mds.listen), backend.VolumeID(mustJSON[api.Volume](g, "volume", "info", "other").ID)
	_, err := th.meta.BeginMove(t.Context(), id, "bulk", 0)
	must(t, err)
	steps, err := th.meta.AdvanceCopies(t.Context(), backend.MoveAdvance{Volume: id})
	must(t, err)
	wantExit(t, g.cli("volume", "snapshot", "lock", "other@a", "--for", "1h"), exitBusy, "is moving")

	// This lock has the chunkservers guard the chunks of the other volume too, and those of its copy.
	g.must("volume", "snapshot", "create", "db@a", "--lock", "1h")
	copied := steps[0].To.Chunks[0]
	th.awaitGuard(copied)
	frozen := slices.Clone(model)
	g.writeAt("other", model, lockedChunk, "after")
	graft := backend.Graft{Snapshot: id.At(1), Chunk: copied, Len: 4096, Data: frozen[:4096]}
	must(t, th.chunks.Graft(t.Context(), graft))
	g.must("volume", "move", "other", "--pool", "bulk")
	g.wantContents("other", model)

	// The gateway that has filled a copy can no longer write to it once a lock needs it.
	g.must("volume", "snapshot", "lock", "other@a", "--for", "1h")
	g.eventually("a graft still reaches the snapshot", func() bool { return errors.Is(th.chunks.Graft(t.Context(), graft), backend.ErrConflict) })
	g.wantContents("other@a", frozen)
}

// A chunkserver that starts while the MDS is away still guards locked snapshots, and lets the first write to an old chunk wait.
func TestChunkserverRemembersLocksWithoutTheMDS(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 1, anonymous: true})
	g := f.serve()
	g.createSmall("db")
	g.writeAt("db", make([]byte, lockedChunk), 0, "data")
	g.must("volume", "snapshot", "create", "db@a", "--lock", "1h")
	th := newThief(t, f.mds.listen)
	th.aimAt("db@a")
	written, untouched := backend.Op{Kind: backend.OpWrite, Chunk: th.targets[0], Len: 4096, Data: garbage}, backend.Op{Kind: backend.OpWrite, Chunk: th.targets[1], Len: 4096, Data: garbage}
	time.Sleep(2 * reportEvery) // until all have heard of the lock, and have stored that
	f.kill(f.mds)
	for _, s := range f.byName() {
		f.kill(s)
	}
	f.start(f.byName()...)
	must(t, th.send(th.lease, written))
	if err := th.send(th.lease, untouched); !errors.Is(err, backend.ErrOverload) {
		t.Errorf("the first write to an old chunk without the MDS: %v", err)
	}
	f.start(f.mds)
	g.eventually("the write still waits", func() bool { return th.send(th.lease, untouched) == nil })
}

var _ = tier.Add(TestLocksInADataDirectory, tier.Quick)

func TestLocksInADataDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	g := serve(t, nil, "--data-dir", dir, "--max-lock", "3d")
	g.createSmall("db")
	wantExit(t, g.cli("volume", "snapshot", "create", "db@a", "--lock", "4d"), exitUsage, "--max-lock")
	wantExit(t, g.cli("volume", "schedule", "set", "db", "--every", "1m", "--keep-last", "1", "--lock", "4h"), exitUsage, "shorten --lock")
	first := mustJSON[[]api.Volume](g, "volume", "snapshot", "create", "db@a", "--lock", "1h")[0]
	wantExit(t, g.cli("volume", "snapshot", "lock", "db", "--for", "1h"), exitUsage, "VOLUME@SNAPSHOT")
	wantExit(t, g.cli("volume", "snapshot", "lock", "db@a"), exitUsage, "--for")
	if longer := mustJSON[[]api.Volume](g, "volume", "snapshot", "lock", "db@a", "--for", "2d")[0]; first.LockedUntil == "" || longer.LockedUntil <= first.LockedUntil {
		t.Errorf("locked until %q, and then until %q", first.LockedUntil, longer.LockedUntil)
	}
	if shown := g.must("volume", "schedule", "set", "db", "--every", "1h", "--keep-last", "1", "--lock", "48h"); !strings.Contains(shown, "locked for 48h") {
		t.Errorf("the schedule is shown as %s", shown)
	}
	g.eventually("the schedule locks no snapshot", func() bool {
		all := mustJSON[[]api.Volume](g, "volume", "snapshot", "list")
		return len(all) > 1 && all[1].LockedUntil != ""
	})
	g.stop()

	g = serve(t, nil, "--data-dir", dir, "--recycle-keep", "0", "--max-lock", "0")
	wantExit(t, g.cli("volume", "snapshot", "lock", "db@a", "--for", "1s"), exitUsage, "--max-lock")
	wantExit(t, g.cli("volume", "snapshot", "rm", "db@a"), exitBusy, "locked until")
	wantExit(t, g.cli("volume", "rm", "db", "--purge"), exitBusy, "locked until")
	wantLockShown := func(args ...string) {
		if shown := g.must(args...); !strings.Contains(strings.ToLower(shown), "locked until") {
			t.Errorf("%v shows no lock: %s", args, shown)
		}
	}
	wantLockShown("volume", "info", "db")
	wantLockShown("volume", "list")
	wantLockShown("volume", "snapshot", "list")
	g.must("volume", "rm", "db")
	wantLockShown("volume", "recycled")
	g.must("volume", "recover", "db")
}

var _ = tier.Add(TestCurveBSRefusesLocks, tier.Quick)

func TestCurveBSRefusesLocks(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--curve-mds", curvetest.Start(t, curvetest.Options{}).MDS()[0], "--curve-user", "alice", "--data-dir", t.TempDir())
	g.must("volume", "create", "db", "--size", "10G")
	if o := g.cli("volume", "snapshot", "create", "db@a", "--lock", "1h"); o.code == 0 || !strings.Contains(o.stderr, "CurveBS cannot lock") {
		t.Errorf("exit code %d: %s", o.code, o.stderr)
	}
	if all := mustJSON[[]api.Volume](g, "volume", "snapshot", "list", "db"); len(all) > 0 {
		t.Errorf("it has made %+v", all)
	}
}
