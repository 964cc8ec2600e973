package cluster_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// TestANewMDSAsksWhoIsFull: chunks never leave their copyset, so that the first allocation of a
// new MDS has to know.
func TestANewMDSAsksWhoIsFull(t *testing.T) {
	db := store.NewMemory()
	first := newCluster(t, db, newClock(), cluster.Options{})
	servers := registerMany(t, first, 2)
	for _, s := range servers {
		beat(t, first, report(s))
	}
	createCopysets(t, first, 2, 1) // one on each
	v, err := first.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1 << 30})
	if err != nil {
		t.Fatal(err)
	}
	full := servers[0].ID
	second, err := mds.New(db, mds.Options{
		Log: quiet, Cluster: &cluster.Options{},
		Survey: func(_ context.Context, id backend.ServerID) (backend.Report, error) {
			time.Sleep(10 * time.Millisecond)
			r := report(servers[id-1], backend.ReplicaStatus{Copyset: backend.CopysetID(id), State: backend.ReplicaDamaged})
			if id == full {
				r.FreeBytes = 0
			}
			return r, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()
	lease, err := second.OpenVolume(t.Context(), "v", "gateway", backend.OpenTakeOver)
	if err != nil {
		t.Fatal(err)
	}
	segment, err := second.AllocateSegment(t.Context(), v.ID, lease.Epoch, 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range segment.Chunks {
		info, err := second.Copyset(t.Context(), c.Copyset)
		if err != nil || info.Peers[0] == full {
			t.Fatalf("%v is on %v, %v: that server is full", c.ID, info.Peers, err)
		}
	}
	// An answer is no heartbeat: damage counts when it was reported twice.
	for range 2 {
		in := beat(t, second, report(servers[1], backend.ReplicaStatus{Copyset: 2, State: backend.ReplicaDamaged}))
		for _, i := range in.Replicas {
			if i.Wipe {
				t.Errorf("told to wipe %v", i.Copyset)
			}
		}
	}
}

func TestASurveyDoesNotWaitForTheDead(t *testing.T) {
	db := store.NewMemory()
	registerMany(t, newCluster(t, db, newClock(), cluster.Options{}), 2)
	m, err := mds.New(db, mds.Options{
		Log: quiet, Cluster: &cluster.Options{},
		Survey: func(ctx context.Context, _ backend.ServerID) (backend.Report, error) {
			<-ctx.Done()
			return backend.Report{}, ctx.Err()
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if err := m.AwaitSurvey(ctx); err != nil {
		t.Error(err)
	}
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if err := newCluster(t, store.NewMemory(), newClock(), cluster.Options{}).AwaitSurvey(gone); err != nil && !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// TestALateReportIsNoLostData: a report that has waited for an MDS arrives after the survey of that MDS,
// which has heard of later changes. Only a server that was started again may have lost some.
func TestALateReportIsNoLostData(t *testing.T) {
	db := store.NewMemory()
	first := newCluster(t, db, newClock(), cluster.Options{})
	server := registerMany(t, first, 1)[0]
	createCopysets(t, first, 1, 1)
	at := func(applied uint64) backend.Report {
		return report(server, backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaOK, Leader: server.ID, Applied: applied, LogEnd: applied + 1})
	}
	m, err := mds.New(db, mds.Options{
		Log: quiet, Cluster: &cluster.Options{},
		Survey: func(context.Context, backend.ServerID) (backend.Report, error) { return at(100), nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if err := m.AwaitSurvey(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		restarted bool
		applied   uint64
		outdated  bool
	}{{false, 90, false}, {false, 110, false}, {false, 105, false}, {true, 110, false}, {true, 108, true}} {
		if step.restarted {
			register(t, m, server)
		}
		if in := beat(t, m, at(step.applied)); len(in.Replicas) != 1 || in.Replicas[0].Outdated != step.outdated {
			t.Errorf("%+v: it is told %+v", step, in.Replicas)
		}
	}
}

// startUnanswered returns an MDS that takes over, and whose survey nobody answers.
func startUnanswered(t *testing.T, db store.Store, now *clock) *mds.MDS {
	t.Helper()
	m, err := mds.New(db, mds.Options{
		Now: now.Now, Log: quiet, Cluster: &cluster.Options{},
		Survey: func(context.Context, backend.ServerID) (backend.Report, error) {
			return backend.Report{}, errors.New("silent")
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

// TestIDsWaitForWitnesses: until chunkservers have answered, the metadata may be an old copy. Those that
// hold nothing, as one that was retired, are not waited for.
func TestIDsWaitForWitnesses(t *testing.T) {
	now := newClock()
	db := store.NewMemory()
	first := newCluster(t, db, now, cluster.Options{})
	servers := registerMany(t, first, 3)
	createCopysets(t, first, 1, 3)
	for n := 4; n <= 9; n++ {
		servers = append(servers, register(t, first, serverOf(n, "other")))
	}
	m := startUnanswered(t, db, now)
	name := "a"
	create := func() error {
		name += "a"
		_, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 1 << 30})
		return err
	}
	for i, step := range []struct {
		hears  int
		allows bool
	}{{5, false}, {0, false}, {1, true}} {
		beat(t, m, report(servers[step.hears]))
		if err := create(); (err == nil) != step.allows || err != nil && !errors.Is(err, backend.ErrUnreachable) {
			t.Errorf("step %d: %v", i, err)
		}
	}
}

// TestAMinorityIsEnoughAfterAWhile: half of the chunkservers may be gone for good.
func TestAMinorityIsEnoughAfterAWhile(t *testing.T) {
	now := newClock()
	db := store.NewMemory()
	first := newCluster(t, db, now, cluster.Options{})
	servers := registerMany(t, first, 4)
	createCopysets(t, first, 4, 3)
	m := startUnanswered(t, db, now)
	now.advance(10 * time.Second)
	beat(t, m, report(servers[0]))
	if err := m.AwaitWitnesses(t.Context()); err != nil {
		t.Error(err)
	}
}

// A backup may be older than every chunkserver that has data now.
func TestChunkserversThatReplacedAllWitnessesAreEnoughAfterAWhile(t *testing.T) {
	now := newClock()
	db := store.NewMemory()
	first := newCluster(t, db, now, cluster.Options{})
	registerMany(t, first, 3)
	createCopysets(t, first, 1, 3)
	heir := report(register(t, first, serverOf(4, "other")))
	heir.Replicas = []backend.ReplicaStatus{{Copyset: 1, State: backend.ReplicaOK, NewestChunk: 1}}
	m := startUnanswered(t, db, now)
	now.advance(10 * time.Second)
	beat(t, m, heir)
	if err := m.AwaitWitnesses(t.Context()); err != nil {
		t.Error(err)
	}
}

// An MDS that is cut off from the chunkservers does not know whether they have got another one.
func TestAnMDSThatHearsNobodyGivesOutNothing(t *testing.T) {
	now := newClock()
	m := startUnanswered(t, store.NewMemory(), now)
	servers := registerMany(t, m, 3)
	createCopysets(t, m, 1, 3)
	beat(t, m, report(servers[0]))
	v, err := m.CreateVolume(t.Context(), backend.VolumeSpec{Name: "pg", Size: 1 << 30})
	if err != nil {
		t.Fatal(err)
	}
	now.advance(5 * time.Second)
	for name, ask := range map[string]func(context.Context) (any, error){
		"open":    func(ctx context.Context) (any, error) { return m.OpenVolume(ctx, "pg", "g", backend.OpenTakeOver) },
		"segment": func(ctx context.Context) (any, error) { return m.Segment(ctx, v.ID, 0) },
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		if got, err := ask(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v, %v: want it to wait", name, got, err)
		}
		cancel()
	}
	beat(t, m, report(servers[0]))
	if _, err := m.Segment(t.Context(), v.ID, 0); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("when it hears one again: %v", err)
	}
}

// In newer metadata, the volume may be in use again.
func TestNothingIsPurgedWithoutWitnesses(t *testing.T) {
	now, db := newClock(), store.NewMemory()
	first := newCluster(t, db, now, cluster.Options{})
	server := registerMany(t, first, 1)[0]
	beat(t, first, report(server))
	createCopysets(t, first, 1, 1)
	_, created := first.CreateVolume(t.Context(), backend.VolumeSpec{Name: "pg", Size: 1 << 30})
	lease, opened := first.OpenVolume(t.Context(), "pg", "g", backend.OpenTakeOver)
	_, allocated := first.AllocateSegment(t.Context(), lease.Volume.ID, lease.Epoch, 0)
	closed := first.CloseVolume(t.Context(), lease.Volume.ID, lease.Epoch)
	_, removed := first.RemoveVolume(t.Context(), "pg")
	if err := errors.Join(created, opened, allocated, closed, removed); err != nil {
		t.Fatal(err)
	}
	m := startUnanswered(t, db, now)
	purged, purge := context.WithCancel(t.Context())
	defer purge()
	m.StartPurger(mds.PurgeOptions{Keep: mds.PurgeAtOnce, Delete: func(context.Context, backend.VolumeID, []backend.ChunkRef) error {
		purge()
		return nil
	}})
	if err := m.AwaitWitnesses(purged); !errors.Is(err, backend.ErrUnreachable) {
		t.Fatalf("it has purged: %v", err)
	}
	beat(t, m, report(server))
	<-purged.Done()
}

func TestAHeartbeatThatHasWaitedForAPausedMDSIsNoWitness(t *testing.T) {
	now := newClock()
	var answer atomic.Pointer[backend.Report]
	answer.Store(&backend.Report{})
	m, err := mds.New(store.NewMemory(), mds.Options{
		Now: now.Now, Log: quiet, Cluster: &cluster.Options{},
		Survey: func(context.Context, backend.ServerID) (backend.Report, error) { return *answer.Load(), nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if err := m.AwaitSurvey(t.Context()); err != nil {
		t.Fatal(err)
	}
	old := report(registerMany(t, m, 1)[0])
	beat(t, m, old)
	gone := old
	gone.Follows, gone.Metadata = true, backend.Progress{History: "rebuilt", Restores: 1, Writer: 7}
	answer.Store(&gone)
	now.advance(time.Minute)
	if _, err := m.Heartbeat(t.Context(), old); !errors.Is(err, backend.ErrClosed) {
		t.Errorf("it answers: %v", err)
	}
}
