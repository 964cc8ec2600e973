package chunkserver

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestGrownLogIsCutByRaftSnapshots(t *testing.T) {
	for _, why := range []struct {
		name string
		set  func(*Options)
	}{
		{"it is too large", func(o *Options) { o.LogLimit = 1 << 20 }},
		{"it is time", func(o *Options) { o.SnapshotEvery, o.LogLimit = time.Second, 10<<20 }},
	} {
		t.Run(why.name, virtual.Test(func(t *testing.T) {
			c := startCluster(t, 3, 1, func(_ int, o *Options) { why.set(o) })
			r := c.dial()
			// More than a raft snapshot leaves behind for slow followers.
			const size = 64 << 10
			var last [4]byte
			for i := range int64(100) {
				last[i%4] = byte(i)
				op := r.op(backend.OpWrite, 1, 100, i%4*size, size)
				op.Data = bytes.Repeat([]byte{byte(i)}, size)
				r.do(op)
			}
			for _, s := range c.servers {
				eventually(t, "the log to be cut", func() bool {
					first, err := s.raftLog.Group(1).FirstIndex()
					return err == nil && first > 1
				})
			}
			for i, b := range last {
				r.wantBlock(1, 100, int64(i)*size, b)
			}
		}))
	}
}

func TestSnapshotsAreStaggered(t *testing.T) {
	s := newServer(nil, Options{SnapshotEvery: time.Minute, LogLimit: 1 << 62})
	s.snaps.due, s.snaps.applied = make(map[backend.CopysetID]time.Time), make(map[backend.CopysetID]uint64)
	for id := backend.CopysetID(1); id <= 6; id++ {
		s.replicas.set(id, &scripted{status: backend.ReplicaStatus{Applied: 5}})
	}
	s.snaps.applied[4] = 5 // nothing new there
	s.logBytes = func() int64 { return 0 }
	begin := time.Now()
	when := make(map[backend.CopysetID][]int)
	for second := range 121 {
		now := begin.Add(time.Duration(second) * time.Second)
		if id, ok := s.snaps.nextSnapshot(now); ok {
			when[id] = append(when[id], second)
		}
	}
	if len(when) != 5 || when[4] != nil {
		t.Errorf("taken were %v", when)
	}
	seen := make(map[int]bool)
	for id, at := range when {
		if len(at) != 2 || at[1]-at[0] != 60 || seen[at[0]] {
			t.Errorf("of %v at %v s", id, at)
		}
		seen[at[0]] = true
	}
}

func TestMetricsAreGathered(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		registry := prometheus.NewPedanticRegistry()
		c := startCluster(t, 1, 1, func(_ int, o *Options) { o.Metrics = registry })
		got, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		want := map[string]float64{"curve_chunkserver_replicas": 1, "curve_chunkserver_leaders": 1, "curve_chunkserver_disk_full": 0, "curve_chunkserver_free_bytes": 100 << 30}
		for _, family := range got {
			if v, ok := want[family.GetName()]; ok {
				if now := family.GetMetric()[0].GetGauge().GetValue(); now != v {
					t.Errorf("%s is %v, want %v", family.GetName(), now, v)
				}
				delete(want, family.GetName())
			}
		}
		if len(want) != 0 {
			t.Errorf("missing are %v", want)
		}
		c.kill(0)
		if got, err := registry.Gather(); err != nil || len(got) != 0 {
			t.Errorf("after Close %d families are left (%v)", len(got), err)
		}
	})
}

// A raft snapshot left the last entries of a copyset in the log, however old they were. They kept every later
// segment in use, and the log grew until the disk was full.
func TestOldEntriesDoNotKeepTheLogFromShrinking(t *testing.T) {
	const limit, size = 4 << 20, 64 << 10
	fill := func(r *router, copyset backend.CopysetID, writes int64) {
		for i := range writes {
			op := r.op(backend.OpWrite, copyset, 100*backend.ChunkID(copyset), i%4*size, size)
			op.Data = bytes.Repeat([]byte{7}, size)
			r.do(op)
		}
	}
	restart := func(c *cluster) {
		for i := range c.servers {
			c.kill(i)
		}
		for i := range c.servers {
			c.start(i)
		}
		c.awaitLeaders()
	}
	for name, then := range map[string]func(*cluster, *router){
		"another copyset is busy": func(_ *cluster, r *router) { fill(r, 2, 2*limit/size) },
		"a follower has restarted, and has nothing to apply": func(c *cluster, r *router) {
			var leader backend.ServerID
			c.leads("a leader", func(l backend.ServerID) bool { leader = l; return l != 0 })
			i := int(leader) % len(c.servers)
			want := c.servers[leader-1].replicas.get(1).Status().Applied
			follower := c.servers[i].replicas.get(1)
			eventually(c.t, "the follower to apply all", func() bool { return follower.Status().Applied >= want })
			if err := follower.Snapshot(); err != nil {
				c.t.Fatal(err)
			}
			c.kill(i)
			c.start(i)
			fill(r, 2, 2*limit/size)
		},
		"the servers restart often": func(c *cluster, _ *router) {
			for range 6 { // each start begins a segment
				restart(c)
			}
		},
	} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			c := startCluster(t, 3, 2, func(_ int, o *Options) { o.LogLimit = limit })
			r := c.dial()
			fill(r, 1, 4) // too much for the log to move by itself
			then(c, r)
			for _, s := range c.servers {
				eventually(t, "the log to be within its limit", func() bool { return s.logBytes() <= limit })
			}
			// The quiet copyset may have no entry left. It goes on, with and without a restart.
			r.write(1, 100, 0, 8)
			restart(c)
			r.write(1, 100, 4096, 9)
			for i, want := range []byte{8, 9, 7} {
				r.wantBlock(1, 100, int64(i)*4096, want)
			}
		}))
	}
}

// The copyset without a majority took every raft snapshot, in vain, and the others none.
func TestACopysetWithoutAMajorityDoesNotMakeTheLogGrow(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const limit, size = 2 << 20, 256 << 10
		c := startCluster(t, 3, 1, func(_ int, o *Options) { o.LogLimit = limit })
		c.mds.edit(func(m *fakeMDS) { m.instructions[2] = backend.Instruction{Copyset: 2, Peers: []backend.ServerID{1}} })
		c.awaitLeaders()
		c.kill(1)
		c.kill(2)
		s := c.servers[0]
		eventually(t, "the loss of the majority", func() bool { return s.replicas.get(1).Status().Leader == 0 })
		stuck := s.raftLog.Group(1)
		last, err := stuck.LastIndex()
		if err == nil { // a write that was under way
			err = stuck.StoreLog(&raft.Log{Index: last + 1, Term: s.replicas.get(1).Status().Term, Data: make([]byte, size)})
		}
		if err != nil {
			t.Fatal(err)
		}
		r := c.dial()
		for i := range 100 {
			op := r.op(backend.OpWrite, 2, 200, 0, size)
			op.Data = bytes.Repeat([]byte{7}, size)
			r.do(op)
			if i == 12 { // from here on, only the first copyset needs the oldest segment
				eventually(t, "a raft snapshot of the second", func() bool { return s.raftLog.Group(2).LastOld(limit) == 0 })
			}
		}
		eventually(t, "the log to shrink", func() bool { return s.logBytes() <= 16<<20 })
		if now, err := stuck.LastIndex(); now != last+1 || err != nil {
			t.Errorf("the last entry is %d, want %d: %v", now, last+1, err)
		}
	})
}

// With an empty log, the raft snapshot is all that a replica has. Without it, the replica would vote as one that
// has never acknowledged anything.
func TestAReplicaWithAnEmptyLogMissesItsRaftSnapshot(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const size = 64 << 10
		c := startCluster(t, 3, 2, func(_ int, o *Options) { o.LogLimit = 2 << 20 })
		r := c.dial()
		for i := range int64(64) {
			id := backend.CopysetID(min(1+i/4, 2)) // the first one gets four
			op := r.op(backend.OpWrite, id, 100*backend.ChunkID(id), i%4*size, size)
			op.Data = bytes.Repeat([]byte{7}, size)
			r.do(op)
		}
		eventually(t, "the log to be cut", func() bool {
			first, err := c.servers[0].raftLog.Group(1).FirstIndex()
			return err == nil && first != 1 // 0, unless an election has added entries
		})
		c.kill(0)
		dir, removed := c.copysetDir(1), 0
		names, _ := c.disks[0].ReadDir(dir)
		for _, name := range names {
			if strings.HasPrefix(name, "snapshot-") && c.disks[0].Remove(dir+"/"+name) == nil {
				removed++
			}
		}
		if removed == 0 {
			t.Fatalf("no raft snapshot among %v", names)
		}
		c.start(0)
		c.mds.await(t, "the replica to be damaged", func(m *fakeMDS) bool { return c.replicaOf(m, 1, 1).State == backend.ReplicaDamaged })
		r.wantBlock(1, 100, 0, 7)
		eventually(t, "the requests of its peers to be refused, and not to time out", func() bool {
			err := c.servers[1].hosts.link(1).Claim(1)
			return err != nil && !errors.Is(err, backend.ErrUnreachable)
		})
	})
}
