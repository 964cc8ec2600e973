package copyset

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"testing"
	"testing/synctest"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestHistoryKnowsItsEntries(t *testing.T) {
	h := History{Terms: []Entry{{10, 2}, {20, 5}, {21, 900}}, Last: 30}
	for name, c := range map[string]struct {
		entry Entry
		want  bool
	}{
		"first of a term":           {Entry{10, 2}, true},
		"last of a term":            {Entry{19, 2}, true},
		"newest":                    {Entry{30, 900}, true},
		"of an older term":          {Entry{20, 2}, false},
		"of a newer term":           {Entry{15, 5}, false},
		"of a term that never was":  {Entry{25, 901}, false},
		"behind the end":            {Entry{31, 900}, false},
		"before all that is known":  {Entry{9, 1}, true},
		"before, and of what term?": {Entry{9, 77}, true},
	} {
		if got := h.Has(c.entry); got != c.want {
			t.Errorf("%s: %+v: %v, expected %v", name, c.entry, got, c.want)
		}
	}
	if unknown := (History{Last: math.MaxUint64}); !unknown.Has(Entry{7, 7}) {
		t.Error("a server of an older version is told to have lost something")
	}
}

// TestHistoryOutlivesTheLog: raft snapshots cut the log; the terms of what was cut are still known, also to a
// replica that got the snapshot from its leader.
func TestHistoryOutlivesTheLog(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingLogs = 1 })
		c := g.client(1)
		var past []Entry
		away := g.follower()
		g.stop(away.id)
		for i := range 5 {
			c.write(1, 0, pattern(byte(1+i), 4096))
			leader := g.leader()
			r := leader.replica.Load()
			e, err := r.storage.entry(r.Applied())
			if err != nil {
				t.Fatal(err)
			}
			past = append(past, e)
			g.awaitAllApplied()
			for _, m := range g.members {
				if r := m.replica.Load(); r != nil {
					if err := r.Snapshot(); err != nil {
						t.Fatal(err)
					}
				}
			}
			g.restart(leader.id) // so that there is another term
		}
		g.start(away, nil)
		c.write(1, 0, pattern(9, 4096))
		g.awaitAllApplied()
		for id, m := range g.members {
			h, err := m.replica.Load().History()
			if err != nil {
				t.Fatal(err)
			}
			first, _ := m.log.FirstIndex()
			for _, e := range past {
				if !h.Has(e) || h.Has(Entry{e.Index, e.Term + 1000}) {
					t.Errorf("member %d, whose log begins at %d, does not know %+v: %+v", id, first, e, h)
				}
			}
			if first <= past[0].Index {
				t.Errorf("the log of member %d still begins at %d", id, first)
			}
		}
	})
}

// A raft snapshot that waits for a hung disk may end after the replica has installed a newer one. If the history lost the
// terms between the two, this replica would, as the leader, make a follower believe that committed entries were lost.
func TestOvertakenRaftSnapshotLeavesTheHistoryAlone(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newFakeRig(t, 3, nil)
		c := g.client(1)
		c.write(1, 0, pattern(1, 512))
		g.awaitAllApplied()
		first, behind := g.leader(), g.follower()
		r := behind.replica.Load()
		g.isolate(behind)
		synctest.Wait()
		slow, err := r.fsm.Snapshot()
		g.must(err)
		sink, err := r.storage.snaps.Create(1, r.Applied(), r.node.Term(), r.node.Configuration(), 1, nil)
		g.must(err)

		behind.replica.Store(nil) // the rig does not wait for it
		g.makeLeader(g.third(first, behind))
		c.write(1, 0, pattern(2, 512))
		leader := g.leader().replica.Load()
		missed := Entry{leader.Applied(), leader.node.Term()}
		c.write(1, 0, pattern(3, 512))
		g.leaveBehind()
		behind.replica.Store(r)
		g.rejoin(behind)
		g.awaitAllApplied()

		if err := errors.Join(slow.Persist(sink), sink.Close()); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("the older raft snapshot: %v, want that it was overtaken", err)
		}
		if h, err := r.History(); err != nil || !h.Has(missed) {
			t.Errorf("the history %+v lacks %+v (error: %v)", h, missed, err)
		}
	})
}

func FuzzDecodeHistory(f *testing.F) {
	f.Add(encodeHistory(History{Terms: []Entry{{1, 1}, {300, 1 << 40}}}))
	f.Fuzz(func(t *testing.T, value []byte) {
		h, err := decodeHistory(value)
		if err != nil {
			return
		}
		again, err := decodeHistory(encodeHistory(h))
		if err != nil || !reflect.DeepEqual(h, again) {
			t.Errorf("%+v, then %+v (%v)", h, again, err)
		}
		if got := encodeHistory(h); len(got) <= len(value) && !bytes.HasPrefix(value, got) {
			t.Errorf("%x became %x", value, got)
		}
	})
}
