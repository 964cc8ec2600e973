package copyset

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// hashicorp/raft#697. A leader ends with entries that nobody else has. The others go on, with fewer entries than
// that, and cut their logs as a quiet copyset does. Then the old leader returns. Real log, real links, no forged entry.
func TestOldLeaderWithATailFollowsAfterARaftSnapshot(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := newRig(t, 3, func(o *Options) { o.TrailingWithin = func() int64 { return 1 << 20 } })
		c := g.client(1)
		for i := range 8 { // too much to be moved to the end of the log
			c.write(1, 0, pattern(byte(i), testChunkSize))
		}
		g.awaitAllApplied()
		old := g.leader()
		r := old.replica.Load()
		before := r.node.LastIndex()
		var others []*member
		for _, m := range g.members {
			if m != old {
				others = append(others, m)
				m.links.Close()
				m.links = nil
			}
		}
		for i := range 4 {
			r.Submit(&newCall(c.change(backend.OpWrite, 2, 0, pattern(byte(i), testChunkSize), testChunkSize)).Op)
			for end := time.Now().Add(100 * time.Millisecond); r.node.LastIndex() <= before+uint64(i) && time.Now().Before(end); {
				time.Sleep(time.Millisecond)
			}
		}
		tail := r.node.LastIndex()
		if err := old.log.WaitDurable(tail); err != nil {
			t.Fatal(err)
		}
		for id := range g.members {
			g.stop(id)
		}
		for _, m := range others {
			g.start(m, nil)
		}
		g.leader()
		time.Sleep(time.Second)    // the follower hears of the commit
		for _, m := range others { // another copyset of the same disk fills the log
			for i := range uint64(64) {
				if err := m.disklog.Group(6).StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: make([]byte, 64<<10)}); err != nil {
					t.Fatal(err)
				}
			}
			if err := m.disklog.Group(6).WaitDurable(64); err != nil {
				t.Fatal(err)
			}
			if err := m.replica.Load().Snapshot(); err != nil {
				t.Fatal(err)
			}
		}
		t.Logf("the old leader has entries %d to %d alone\n%s", before+1, tail, g.dump())
		time.Sleep(11 * time.Second) // a request from before the cut waits that long for a link
		g.start(old, nil)
		time.Sleep(3 * time.Second)
		for i := range 20 {
			c.write(1, 0, pattern(byte(i), 512))
		}
		time.Sleep(10 * time.Second)
		l := g.leader()
		t.Logf("10 s after 20 more writes:\n%s", g.dump())
		if have, want := old.replica.Load().Applied(), l.replica.Load().Applied(); have+1 < want {
			t.Errorf("member %d has applied %d of %d, and its state is %q", old.id, have, want, old.replica.Load().Status().State)
		}
		for _, m := range others {
			if m != l {
				g.stop(m.id)
			}
		}
		done := false
		for end := time.Now().Add(20 * time.Second); !done && time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			for _, m := range g.members {
				if r := m.replica.Load(); r != nil {
					call := newCall(c.change(backend.OpWrite, 1, 0, pattern(9, 512), 512))
					r.Submit(&call.Op)
					select {
					case <-call.done:
						done = done || call.Err == nil
					case <-time.After(2 * time.Second):
					}
				}
			}
		}
		if !done {
			t.Errorf("two of three run, and no write gets through in 20 s:\n%s", g.dump())
		}
	})
}

// watchedLog calls a function when an entry has been read.
type watchedLog struct {
	groupLog
	read *atomic.Pointer[func(index uint64)]
}

func (l watchedLog) GetLog(index uint64, entry *raft.Log) error {
	err := l.groupLog.GetLog(index, entry)
	if fn := l.read.Load(); fn != nil && err == nil {
		(*fn)(index)
	}
	return err
}

// raftgroup.Log makes up an empty entry for the index of the raft snapshot. Raft also calls GetLog for what it sends.
// The schedule is forced: the leader cuts its log just after raft has read the entry before that one.
func TestMadeUpEntryIsNeverSent(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		var within atomic.Int64
		within.Store(1 << 40)
		g := newRig(t, 3, func(o *Options) { o.TrailingWithin = within.Load })
		hooks := map[*member]*atomic.Pointer[func(uint64)]{}
		for id, m := range g.members {
			g.stop(id)
			g.prepare(m)
			hooks[m] = new(atomic.Pointer[func(uint64)])
			m.log = watchedLog{m.log, hooks[m]}
			if err := g.open(m); err != nil {
				t.Fatal(err)
			}
		}
		c := g.client(1)
		c.write(1, 0, pattern(1, testChunkSize))
		g.awaitAllApplied()
		l, away := g.leader(), g.follower()
		g.stop(away.id)
		for i := range 4 {
			c.write(1, 0, pattern(byte(10+i), testChunkSize))
		}
		c.write(1, 0, pattern(99, 4096)) // acknowledged, and the last entry of the raft snapshot
		r := l.replica.Load()
		if err := r.Snapshot(); err != nil {
			t.Fatal(err)
		}
		for i := range uint64(64) { // another copyset of the same disk fills the log
			if err := l.disklog.Group(6).StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: make([]byte, 64<<10)}); err != nil {
				t.Fatal(err)
			}
		}
		if err := l.disklog.Group(6).WaitDurable(64); err != nil {
			t.Fatal(err)
		}
		index := r.storage.snaps.newest().Index
		cut := func(read uint64) {
			if read == index-1 {
				within.Store(1 << 20)
				if err := r.storage.dropOld(0); err != nil {
					t.Error(err)
				}
			}
		}
		hooks[l].Store(&cut)
		g.start(away, nil)
		g.wantSameChunks()
		var entry raft.Log
		if err := away.disklog.Group(5).GetLog(index, &entry); err == nil && entry.Type != raft.LogCommand {
			t.Errorf("entry %d was a write; member %d has a %v in its place, and the state %q", index, away.id, entry.Type, away.replica.Load().Status().State)
		}
	})
}
