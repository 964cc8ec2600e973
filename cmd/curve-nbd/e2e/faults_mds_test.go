//go:build !quick

package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestAnotherMDSTakesOver, tier.Faults)

// TestAnotherMDSTakesOver has the MDS that leads end, hang and hand over, while clients open
// volumes, allocate segments and change records. Nothing that was acknowledged may be lost, and
// nothing done twice. The long form judges the times, too.
func TestAnotherMDSTakesOver(t *testing.T) {
	parallelInShortForm(t)
	c := clusterUp(t, "--mds", "3", "--chunkservers", "3")
	for _, fault := range []struct {
		name string
		do   func(u *mdsUsers, leader string, pid int)
		// p50 and most are how long clients may wait.
		p50, most time.Duration
	}{
		{"killed", func(u *mdsUsers, leader string, pid int) {
			u.signal(pid, syscall.SIGKILL)
			u.awaitLeaderBut(leader)
			u.c.must("cluster", "start", leader)
			// An MDS that starts votes only when its former promises have run out. The next kill would measure that wait.
			time.Sleep(timing.Scale(1).MDS().Promise)
		}, 150 * time.Millisecond, 500 * time.Millisecond},
		{"stopped", func(u *mdsUsers, leader string, pid int) {
			u.signal(pid, syscall.SIGSTOP)
			u.awaitLeaderBut(leader)
			time.Sleep(time.Second) // the fault itself
			u.signal(pid, syscall.SIGCONT)
		}, 1500 * time.Millisecond, 1500 * time.Millisecond},
		{"handed over", func(u *mdsUsers, leader string, pid int) {
			u.c.must("mds", "transfer")
		}, 150 * time.Millisecond, 500 * time.Millisecond}, // no worse than a kill
	} {
		t.Run(fault.name, func(t *testing.T) {
			var waits []time.Duration
			for range scaled(2, 10) {
				u := startMDSUsers(c.at(t))
				leader := u.leader()
				u.progress()
				u.forget()
				fault.do(u, leader.ID, leader.PID)
				u.progress()
				waits = append(waits, u.longest())
				u.end()
			}
			slices.Sort(waits)
			t.Logf("longest wait of a client: p50 %v, max %v, all %v", waits[len(waits)/2], waits[len(waits)-1], waits)
			if longFaults && (waits[len(waits)/2] > fault.p50 || waits[len(waits)-1] > fault.most) {
				t.Errorf("want p50 up to %v, max up to %v", fault.p50, fault.most)
			}
		})
	}
}

// mdsUsers are clients of an MDS, each with a connection of its own.
type mdsUsers struct {
	c       *cluster
	t       *testing.T
	begun   time.Time // all times of operations are since then
	metas   []*remote.Meta
	life    context.Context // ends with the test, and all calls with it
	stop    func()          // lets the users end after the call that they are at
	stopped chan struct{}
	working sync.WaitGroup
	done    [mdsWorkers]atomic.Int64 // calls
	slowest [mdsWorkers]atomic.Int64 // of them, in ns

	mu     sync.Mutex // guards the fields below
	ops    []porcupine.Operation
	chunks map[backend.ChunkID]string // who got them
}

// recordChanger and its rival change the same record.
const (
	opener = iota
	allocator
	recordChanger
	recordRival
	mdsWorkers
)

var mdsRun atomic.Int64

func startMDSUsers(c *cluster) *mdsUsers {
	c.t.Helper()
	u := &mdsUsers{c: c, t: c.t, begun: time.Now(), stopped: make(chan struct{}), chunks: map[backend.ChunkID]string{}}
	u.stop = sync.OnceFunc(func() { close(u.stopped) })
	// A busy machine may take long to elect a leader: no call has a deadline of its own.
	life, cancel := context.WithTimeout(context.Background(), testTimeout)
	u.life = life
	c.t.Cleanup(func() { // a test that has failed has not waited for them
		u.stop()
		cancel()
		u.working.Wait()
	})
	run := mdsRun.Add(1)
	var addresses []string
	mds, _, err := c.Servers()
	must(c.t, err)
	for _, m := range mds {
		addresses = append(addresses, m.Address)
	}
	for range mdsWorkers {
		meta, err := remote.DialMeta(addresses, remote.MetaOptions{CallTimeout: testTimeout, Dialer: dialAs(c.t, pki.Gateway, pki.MDS)}) // the machine may be busy
		must(c.t, err)
		u.metas = append(u.metas, meta)
	}
	for _, name := range []string{fmt.Sprint("open", run), fmt.Sprint("grow", run)} {
		if _, err := u.metas[0].CreateVolume(c.t.Context(), backend.VolumeSpec{Name: name, Size: 4 << 40}); err != nil {
			c.t.Fatal(err)
		}
	}
	u.working.Go(func() { u.open(fmt.Sprint("open", run)) })
	u.working.Go(func() { u.allocate(fmt.Sprint("grow", run)) })
	for _, client := range []int{recordChanger, recordRival} {
		u.working.Go(func() { u.change(client, fmt.Sprint("takeover/", run)) })
	}
	return u
}

// timed makes a call, notes how long it took, and says whether to go on.
func (u *mdsUsers) timed(worker int, call func(context.Context, *remote.Meta) error) bool {
	select {
	case <-u.stopped:
		return false
	default:
	}
	begun := time.Now()
	if err := call(u.life, u.metas[worker]); err != nil {
		if !errors.Is(err, context.Canceled) { // the test is over
			u.t.Errorf("worker %d: %v", worker, err)
		}
		return false
	}
	u.slowest[worker].Store(max(u.slowest[worker].Load(), int64(time.Since(begun))))
	u.done[worker].Add(1)
	return true
}

// open opens and closes a volume. Each open has the next epoch; after a takeover it is one of the next
// million.
func (u *mdsUsers) open(name string) {
	last := backend.Epoch(0)
	for {
		var lease backend.Lease
		ok := u.timed(opener, func(ctx context.Context, meta *remote.Meta) (err error) {
			lease, err = meta.OpenVolume(ctx, name, "user", backend.OpenExclusive)
			return err
		})
		if !ok {
			return
		}
		if lease.Epoch <= last || lease.Epoch > last+1 && lease.Epoch < last+10 {
			u.t.Errorf("epoch %d after %d: an open was lost, or done twice", lease.Epoch, last)
		}
		last = lease.Epoch
		if !u.timed(opener, func(ctx context.Context, meta *remote.Meta) error {
			return meta.CloseVolume(ctx, lease.Volume.ID, lease.Epoch)
		}) {
			return
		}
	}
}

// allocate allocates one segment after the other: no chunk may be given out twice.
func (u *mdsUsers) allocate(name string) {
	lease, err := u.metas[allocator].OpenVolume(u.life, name, "user", backend.OpenExclusive)
	if err != nil {
		u.t.Error(err)
		return
	}
	for index := backend.SegmentIndex(0); index < 4096; index++ {
		var segment backend.Segment
		ok := u.timed(allocator, func(ctx context.Context, meta *remote.Meta) (err error) {
			segment, err = meta.AllocateSegment(ctx, lease.Volume.ID, lease.Epoch, index)
			return err
		})
		if !ok {
			break
		}
		u.keep(fmt.Sprintf("segment %d", index), segment)
	}
	// What was answered is what is stored.
	all, err := u.metas[allocator].Segments(u.life, lease.Volume.ID)
	if err != nil && !errors.Is(err, context.Canceled) {
		u.t.Error(err)
	}
	for _, segment := range all {
		u.keep(fmt.Sprintf("segment %d", segment.Index), segment)
	}
}

func (u *mdsUsers) keep(owner string, segment backend.Segment) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, chunk := range segment.Chunks {
		if had := u.chunks[chunk.ID]; had != "" && had != owner {
			u.t.Errorf("%v is of %s and of %s", chunk.ID, had, owner)
		}
		u.chunks[chunk.ID] = owner
	}
}

// A record is read, and replaced if nobody else has done so since. For porcupine its state is the
// version.
type (
	recordInput struct {
		put      bool
		expected uint64
	}
	recordOutput struct {
		version  uint64
		conflict bool
	}
)

var recordModel = porcupine.Model{
	Init: func() any { return uint64(0) },
	Step: func(state, input, output any) (bool, any) {
		now, in, out := state.(uint64), input.(recordInput), output.(recordOutput)
		switch {
		case !in.put:
			return out.version == now, now
		case out.conflict:
			return in.expected != now, now
		}
		return in.expected == now && out.version > now, out.version
	},
}

func (u *mdsUsers) change(client int, key string) {
	call := func(in recordInput, do func(context.Context, *remote.Meta) (uint64, error)) (out recordOutput, ok bool) {
		at := time.Since(u.begun)
		ok = u.timed(client, func(ctx context.Context, meta *remote.Meta) (err error) {
			out.version, err = do(ctx, meta)
			out.conflict = errors.Is(err, backend.ErrConflict)
			if out.conflict || errors.Is(err, backend.ErrNotFound) {
				err = nil
			}
			return err
		})
		if ok {
			u.mu.Lock()
			defer u.mu.Unlock()
			u.ops = append(u.ops, porcupine.Operation{ClientId: client, Input: in, Output: out, Call: int64(at), Return: int64(time.Since(u.begun))})
		}
		return out, ok
	}
	for {
		read, ok := call(recordInput{}, func(ctx context.Context, meta *remote.Meta) (uint64, error) {
			r, err := meta.Record(ctx, key)
			return r.Version, err
		})
		if !ok {
			return
		}
		_, ok = call(recordInput{put: true, expected: read.version}, func(ctx context.Context, meta *remote.Meta) (uint64, error) {
			return meta.PutRecord(ctx, key, []byte("x"), read.version)
		})
		if !ok {
			return
		}
	}
}

// forget begins to look for the longest wait anew.
func (u *mdsUsers) forget() {
	for i := range u.slowest {
		u.slowest[i].Store(0)
	}
}

// longest is the longest wait of any user.
func (u *mdsUsers) longest() (wait time.Duration) {
	var each [mdsWorkers]time.Duration
	for i := range u.slowest {
		each[i] = time.Duration(u.slowest[i].Load())
		wait = max(wait, each[i])
	}
	u.t.Logf("longest waits: open %v, allocate %v, change a record %v, %v", each[opener], each[allocator], each[recordChanger], each[recordRival])
	return wait
}

// progress waits until every user has done some more.
func (u *mdsUsers) progress() {
	u.t.Helper()
	for i := range u.done {
		for end, deadline := u.done[i].Load()+10, time.Now().Add(testTimeout); u.done[i].Load() < end; time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) || u.t.Failed() {
				u.t.Fatalf("worker %d makes no progress\n%s", i, u.c.logs())
			}
		}
	}
}

func (u *mdsUsers) end() {
	u.t.Helper()
	u.stop()
	u.working.Wait()
	for _, meta := range u.metas {
		if err := meta.Close(); err != nil {
			u.t.Error(err)
		}
	}
	if result := porcupine.CheckOperationsTimeout(recordModel, u.ops, time.Minute); result != porcupine.Ok {
		u.t.Errorf("%d operations on a record are not linearizable: %v", len(u.ops), result)
	}
}

func (u *mdsUsers) signal(pid int, s syscall.Signal) {
	u.t.Helper()
	must(u.t, syscall.Kill(pid, s))
}

type mdsLeader struct {
	ID  string
	PID int
}

func (u *mdsUsers) leader() mdsLeader { return u.awaitLeaderBut("") }

// awaitLeaderBut waits until all MDS run and another one than that leads.
func (u *mdsUsers) awaitLeaderBut(id string) (leader mdsLeader) {
	u.t.Helper()
	u.c.await("an MDS leads", func(v clusterJSON) bool {
		for _, m := range v.MDS {
			if m.Leader && m.ID != id {
				leader = mdsLeader{m.ID, m.PID}
			}
		}
		return leader.ID != ""
	})
	return leader
}
