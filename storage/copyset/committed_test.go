package copyset

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// setBack puts what copies has in the place of a member's directory.
func (g *rig) setBack(id backend.ServerID, copies string) {
	g.t.Helper()
	m := g.members[id]
	if err := errors.Join(os.RemoveAll(m.dir), os.CopyFS(m.dir, os.DirFS(filepath.Join(copies, m.id.Name())))); err != nil {
		g.t.Fatal(err)
	}
}

// lacksPast says whether the leader lacks what the group had agreed upon, by what a stopped member knows.
func (g *rig) lacksPast(m *member) bool {
	g.t.Helper()
	g.prepare(m)
	agreed := Past(m.fs, m.dir+"/raft", m.log)
	g.stop(m.id)
	leader, err := g.leader().replica.Load().LeaderHistory(g.t.Context())
	if err != nil || agreed.Index == 0 {
		g.t.Fatalf("%+v, %+v, %v", agreed, leader, err)
	}
	return !leader.Has(agreed)
}

// TestAMajorityThatWasSetBackTakesNothingAway: two of three servers are back at an older copy, and have
// gone on. The third one is the last that has what was acknowledged.
func TestAMajorityThatWasSetBackTakesNothingAway(t *testing.T) {
	for name, since := range map[string]struct {
		writes int
		cut    bool
		asked  bool // the third one asks before it starts; else raft finds out
	}{
		"for less than they lack":              {writes: 6},
		"for longer than they lack":            {writes: 40},
		"and have cut their log":               {writes: 40, cut: true},
		"for less than they lack, and tell it": {writes: 6, asked: true},
		"for longer than they lack, tell it":   {writes: 40, asked: true},
		"and have cut their log, and tell it":  {writes: 40, cut: true, asked: true},
	} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			g := newRig(t, 3, func(o *Options) {
				o.Leaderless = len(o.Founders) == 0 // as the chunkserver finds out
				o.TrailingLogs = 1
			})
			c := g.client(1)
			c.write(1, 0, pattern(1, 4096))
			g.awaitAllApplied()
			copies := t.TempDir()
			for id, m := range g.members {
				g.stop(id)
				if err := os.CopyFS(filepath.Join(copies, id.Name()), os.DirFS(m.dir)); err != nil {
					t.Fatal(err)
				}
			}
			for _, m := range g.members {
				g.start(m, nil)
			}
			c = g.client(2)
			for i := range 20 {
				c.write(1, 0, pattern(byte(2+i), 4096))
			}
			g.awaitAllApplied()
			for id := range g.members {
				g.stop(id)
			}
			for id := range backend.ServerID(2) {
				g.setBack(id+1, copies)
				g.prepare(g.members[id+1])
				// Had they a lower term than the third one, that one would lead, and they would refuse.
				if err := g.members[id+1].log.SetUint64([]byte(raftnode.KeyTerm), 1<<40); err != nil {
					t.Fatal(err)
				}
				if err := g.open(g.members[id+1]); err != nil {
					t.Fatal(err)
				}
			}
			c = g.client(3)
			for range since.writes {
				c.write(2, 0, pattern(50, 4096))
			}
			if since.cut {
				g.awaitAllApplied()
				for id := range backend.ServerID(2) {
					if err := g.members[id+1].replica.Load().Snapshot(); err != nil {
						t.Fatal(err)
					}
				}
			}
			third := g.members[3]
			g.tune = nil // somebody leads
			if since.asked {
				lacks := g.lacksPast(third)
				g.tune = func(o *Options) { o.Ahead = lacks }
			}
			g.start(third, nil)
			r := third.replica.Load()
			g.until("the third one says so", func() bool { return r.failure() != nil })
			if err := r.failure(); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), "copyset recover") {
				t.Errorf("it says %v", err)
			}
			c.write(2, 0, pattern(51, 4096)) // the others go on
			if got := r.Status(); got.State == backend.ReplicaDamaged || got.LogEnd < 25 {
				t.Errorf("it is %+v: the MDS would have it made again", got)
			}
			data := make([]byte, 4096)
			op := newCall(backend.Op{Kind: backend.OpRead, Volume: testVolume, Epoch: state.StoreEpoch, Chunk: chunkRef(1), Len: 4096, Data: data})
			third.store.Submit(&op.Op)
			<-op.done
			if op.Err != nil || string(data) != string(pattern(21, 4096)) {
				t.Errorf("it has lost the last write: %v", op.Err)
			}
		}))
	}
}

func TestRotInARaftSnapshotIsNoPastThatTheLeaderLacks(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, nil)
		g.client(1).write(1, 0, pattern(1, 4096))
		g.awaitAllApplied()
		m := g.follower()
		if err := m.replica.Load().Snapshot(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * storeCommittedEvery)
		g.stop(m.id)
		files, _ := filepath.Glob(m.dir + "/raft/" + snapshotPrefix + "*")
		if len(files) != 1 {
			t.Fatalf("the raft snapshots are %q", files)
		}
		content, err := os.ReadFile(files[0])
		if err == nil {
			content[20] ^= 1 // in the index
			err = os.WriteFile(files[0], content, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		if g.lacksPast(m) {
			t.Error("the replica believes that the others were set back")
		}
	})
}
