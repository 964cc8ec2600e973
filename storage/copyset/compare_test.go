package copyset

import (
	"bytes"
	"maps"
	"os"
	"reflect"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// crash ends a member as a power cut would that loses nothing of the page cache, and starts it again when change was
// called. Its chunks keep their dirty marks.
func (g *rig) crash(m *member, change func()) {
	g.t.Helper()
	now := g.t.TempDir() + "/chunks"
	if err := os.CopyFS(now, os.DirFS(m.dir+"/chunks")); err != nil {
		g.t.Fatal(err)
	}
	g.stop(m.id)
	if err := os.RemoveAll(m.dir + "/chunks"); err != nil {
		g.t.Fatal(err)
	}
	if err := os.CopyFS(m.dir+"/chunks", os.DirFS(now)); err != nil {
		g.t.Fatal(err)
	}
	change()
	g.start(m, nil)
	g.awaitAllApplied()
}

// TestRotInAChunkThatWasDirtyAtACrashIsMended: after the crash the damage passes for a write, so that no checksum
// shows it. Only the other replicas do.
func TestRotInAChunkThatWasDirtyAtACrashIsMended(t *testing.T) {
	for _, who := range []string{"leader", "follower"} {
		t.Run("on the "+who, virtual.Test(func(t *testing.T) {
			g := newRig(t, 3, nil)
			c := g.client(1)
			c.write(1, 0, pattern(1, 32<<10))
			c.write(2, 0, pattern(2, 4096))
			g.awaitAllApplied()
			m := g.follower()
			if err := m.replica.Load().Snapshot(); err != nil { // else the log would write the block again
				t.Fatal(err)
			}
			c.write(1, 32<<10, pattern(3, 4096))
			g.awaitAllApplied()
			g.crash(m, func() { rot(t, chunkFile(t, m, 1), dataAt+4096+7, 1) })
			if bad, err := m.store.Damaged(t.Context(), chunkRef(1), testVolume, nil); err != nil || len(bad) > 0 {
				t.Fatalf("the member knows of blocks %v, %v: this is another case", bad, err)
			}
			if bytes.Equal(contentOf(t, m, 1), contentOf(t, g.leader(), 1)) {
				t.Fatal("the block is not damaged")
			}
			if who == "leader" {
				if err := g.leader().replica.Load().TransferLeadership(t.Context(), m.id); err != nil {
					t.Fatal(err)
				}
			}
			if found, err := g.leader().replica.Load().Compare(t.Context(), nil); err != nil || found != (ScrubResult{2, 1, 1}) {
				t.Errorf("found %+v, %v", found, err)
			}
			c.want(1, 0, pattern(1, 32<<10))
			g.wantSameChunks()
			if found, err := g.leader().replica.Load().Compare(t.Context(), nil); err != nil || found != (ScrubResult{2, 0, 0}) {
				t.Errorf("then %+v, %v", found, err)
			}
		}))
	}
}

// TestSoundReplicasAreEqual: whatever clients do, also while the replicas are compared, and whether or not zeros take
// space, there is nothing to mend.
func TestSoundReplicasAreEqual(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, 32<<10))
		c.write(1, 8192, make([]byte, 8192))
		c.write(2, 0, make([]byte, 4096))
		c.write(3, 512, pattern(5, 512))
		for _, op := range []backend.Op{
			c.change(backend.OpTrim, 1, 4096, nil, 4096), c.change(backend.OpZero, 1, 20480, nil, 4096), c.change(backend.OpZero, 3, 0, nil, testChunkSize),
		} {
			if err := c.do(op); err != nil {
				t.Fatal(err)
			}
		}
		g.restart(g.follower().id)
		g.awaitAllApplied()
		stop, done := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
					c.write(backend.ChunkID(1+i%4), int64(i%16)*4096, pattern(byte(i), 4096))
				}
			}
		}()
		for range 20 {
			found, err := g.leader().replica.Load().Compare(t.Context(), nil)
			if err != nil || found.Damaged > 0 || found.Chunks == 0 {
				t.Errorf("found %+v, %v", found, err)
			}
		}
		close(stop)
		<-done
		g.wantSameChunks()
	})
}

func TestTheMajorityIsRight(t *testing.T) {
	for name, c := range map[string]struct {
		sums      map[backend.ServerID][]uint32
		odd       map[backend.ServerID][]int
		undecided int
	}{
		"same":                {map[backend.ServerID][]uint32{1: {5, 6}, 2: {5, 6}, 3: {5, 6}}, nil, 0},
		"one differs":         {map[backend.ServerID][]uint32{1: {5, 6}, 2: {5, 7}, 3: {5, 6}}, map[backend.ServerID][]int{2: {1}}, 0},
		"each in one block":   {map[backend.ServerID][]uint32{1: {9, 6}, 2: {5, 7}, 3: {5, 6}}, map[backend.ServerID][]int{1: {0}, 2: {1}}, 0},
		"one has no file":     {map[backend.ServerID][]uint32{1: nil, 2: {0, 7}, 3: {0, 7}}, map[backend.ServerID][]int{1: {1}}, 0},
		"zeros need no file":  {map[backend.ServerID][]uint32{1: nil, 2: {0, 0}, 3: {0, 0}}, nil, 0},
		"all differ":          {map[backend.ServerID][]uint32{1: {1}, 2: {2}, 3: {3}}, nil, 1},
		"two replicas differ": {map[backend.ServerID][]uint32{1: {1}, 2: {2}}, nil, 1},
	} {
		got := compareSums(c.sums)
		if got.undecided != c.undecided || !maps.EqualFunc(got.blocks, c.odd, func(a, b []int) bool { return reflect.DeepEqual(a, b) }) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
