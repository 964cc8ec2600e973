package chunkserver

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// replicaOf is what a server last reported of a copyset.
func (c *cluster) replicaOf(m *fakeMDS, server backend.ServerID, id backend.CopysetID) backend.ReplicaStatus {
	for _, st := range m.reports[server].Replicas {
		if st.Copyset == id {
			return st
		}
	}
	return backend.ReplicaStatus{}
}

// rebuild waits until a replica is reported as damaged, and then instructs the servers as the MDS
// does, until it is a voter again.
func (c *cluster) rebuild(id backend.CopysetID, victim backend.ServerID) {
	c.t.Helper()
	c.mds.await(c.t, "the damage to be reported", func(m *fakeMDS) bool {
		return c.replicaOf(m, victim, id).State == backend.ReplicaDamaged
	})
	c.mds.edit(func(m *fakeMDS) {
		o := m.instructions[id]
		o.Rebuild = []backend.ServerID{victim}
		m.instructions[id] = o
	})
	member := func(m *fakeMDS) bool {
		leader := m.leaderOf(id)
		st := c.replicaOf(m, leader, id)
		return leader == 0 || slices.Contains(append(st.Voters, st.Learners...), victim)
	}
	c.mds.await(c.t, "the damaged replica to be taken out", func(m *fakeMDS) bool { return !member(m) })
	c.mds.edit(func(m *fakeMDS) {
		m.wipe[id] = victim
		o := m.instructions[id]
		o.Rebuild = nil
		m.instructions[id] = o
	})
	c.mds.await(c.t, "the replica to start again", func(m *fakeMDS) bool {
		st := c.replicaOf(m, victim, id)
		return st.Copyset == id && st.State != backend.ReplicaDamaged
	})
	c.mds.edit(func(m *fakeMDS) { delete(m.wipe, id) })
	c.mds.await(c.t, "the replica to be a voter that has caught up", func(m *fakeMDS) bool {
		st := c.replicaOf(m, victim, id)
		return member(m) && st.State == backend.ReplicaOK && len(st.Voters) == 3
	})
}

// flipRecord changes a byte in the record name, in dir, of server i.
func (c *cluster) flipRecord(i int, dir, name string) {
	c.t.Helper()
	names, err := c.disks[i].ReadDir(dir)
	if err != nil {
		c.t.Fatal(err)
	}
	for _, n := range names {
		if strings.HasPrefix(n, name+".") {
			if err := c.disks[i].Flip(dir+"/"+n, 20, 3); err != nil {
				c.t.Fatal(err)
			}
			return
		}
	}
	c.t.Fatalf("no record %s among %v", name, names)
}

func TestDamagedAddressBookIsDropped(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		r.write(1, 100, 0, 7)
		c.mds.await(t, "the address book to be stored", func(m *fakeMDS) bool { return m.beats[1] > 3 })
		c.kill(0)
		c.flipRecord(0, "/data", bookName)
		c.start(0)
		c.mds.await(t, "the server to follow the others", func(m *fakeMDS) bool {
			return c.replicaOf(m, 1, 1).State == backend.ReplicaOK && c.replicaOf(m, 1, 1).Leader != 0
		})
		r.write(1, 100, 0, 8)
		r.wantBlock(1, 100, 0, 8)
	})
}

func TestDamagedIdentityIsReadFromItsCopy(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		r.write(1, 100, 0, 7)
		for _, name := range []string{identityName, identityCopy} { // the first one is mended by then
			uuid := c.uuids[0]
			c.kill(0)
			c.flipRecord(0, "/data", name)
			c.start(0)
			if c.uuids[0] != uuid {
				t.Errorf("without %s the server is %s, before it was %s", name, c.uuids[0], uuid)
			}
		}
		r.wantBlock(1, 100, 0, 7)
	})
}

// TestNoDamagedRecordKeepsAServerDown: what one of them has is known elsewhere, too.
func TestNoDamagedRecordKeepsAServerDown(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		r.write(1, 100, 0, 7)
		c.mds.edit(func(m *fakeMDS) { m.metadata = backend.Progress{History: "a", Index: 7} })
		c.mds.await(t, "all records to be stored", func(m *fakeMDS) bool { return m.reports[1].Metadata.Index == 7 })
		c.kill(0)
		names, err := c.disks[0].ReadDir("/data")
		if err != nil {
			t.Fatal(err)
		}
		damaged := 0
		for _, file := range names {
			name, number, _ := strings.Cut(file, ".")
			if _, err := strconv.ParseUint(number, 10, 64); err != nil {
				continue
			}
			damaged++
			t.Log(name)
			c.flipRecord(0, "/data", name)
			c.start(0)
			c.mds.await(t, "the server to follow the others without "+name, func(m *fakeMDS) bool {
				return c.replicaOf(m, 1, 1).State == backend.ReplicaOK && c.replicaOf(m, 1, 1).Leader != 0
			})
			c.kill(0)
		}
		if damaged < 6 {
			t.Errorf("only %d records among %v", damaged, names)
		}
		c.start(0)
		r.wantBlock(1, 100, 0, 7)
	})
}

func TestDamagedRecordOfAReplicaConcernsThatReplicaOnly(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 2, nil)
		r := c.dial()
		r.write(1, 100, 0, 7)
		r.write(2, 200, 0, 9)
		c.kill(0)
		c.flipRecord(0, c.copysetDir(1), hostedName)
		c.start(0)
		c.mds.await(t, "the other replica to run", func(m *fakeMDS) bool {
			return c.replicaOf(m, 1, 2).State == backend.ReplicaOK && c.replicaOf(m, 1, 2).Leader != 0
		})
		c.rebuild(1, 1)
		r.wantBlock(1, 100, 0, 7)
		r.wantBlock(2, 200, 0, 9)
	})
}

func (c *cluster) copysetDir(id backend.CopysetID) string {
	return (&dataDir{path: "/data"}).copysetDir(id)
}

// A power cut can tear the first record of a replica, before raft has stored anything. If that counted as damage, a
// copyset that loses one other founder would have no quorum, although nothing was lost here.
func TestFounderWhoseFirstRecordIsTornJoinsTheQuorum(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		c.kill(0)
		c.kill(1)
		dir := c.copysetDir(2)
		if err := errors.Join(c.disks[0].MkdirAll(dir), putRecord(c.disks[0], dir, hostedName, hostedRecord{Copyset: 2})); err != nil {
			t.Fatal(err)
		}
		c.flipRecord(0, dir, hostedName)
		c.mds.edit(func(m *fakeMDS) {
			m.instructions[2] = backend.Instruction{Copyset: 2, Peers: []backend.ServerID{1, 2, 3}}
		})
		c.start(0)
		c.mds.await(t, "the new copyset to have a leader", func(m *fakeMDS) bool { return m.leaderOf(2) != 0 })
		r := c.dial()
		r.write(2, 200, 0, 9)
		r.wantBlock(2, 200, 0, 9)
	})
}
