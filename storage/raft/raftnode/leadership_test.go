package raftnode

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// leasingLinks remember the term in which they would ask the followers for promises, 0 for none.
type leasingLinks struct {
	bareLinks
	leads atomic.Uint64
}

func (l *leasingLinks) Lead(term uint64)                    { l.leads.Store(term) }
func (l *leasingLinks) Follow()                             { l.leads.Store(0) }
func (*leasingLinks) Configure([]backend.ServerID)          {}
func (*leasingLinks) RequireLog(backend.LogPosition)        {}
func (*leasingLinks) OnElectionTimeout(func(time.Duration)) {}
func (*leasingLinks) OnInstalled(func(resume func()))       {}
func (*leasingLinks) LeaderHeard() time.Time                { return time.Time{} }
func (*leasingLinks) Abdicate(uint64)                       {}
func (*leasingLinks) Resume()                               {}
func (*leasingLinks) Release(context.Context)               {}

type pairStore struct{ bareStore }

func (s pairStore) SetAll(pairs ...raftlog.Pair) error {
	for _, p := range pairs {
		s.b.must(s.Set([]byte(p.Key), p.Val))
	}
	return nil
}

type batchMachine struct{ bareMachine }

func (batchMachine) ApplyBatch(entries []*raft.Log) []any { return make([]any, len(entries)) }

// hangingRole waits in Serve until its disk works again.
type hangingRole struct{ diskWorks chan struct{} }

func (hangingRole) Elected(_ *Leadership, applied func(error)) { applied(nil) }
func (r hangingRole) Serve(*Leadership)                        { <-r.diskWorks }
func (hangingRole) Deposed(*Leadership)                        {}
func (hangingRole) LeaderChanged()                             {}

// Links that went on leading would renew the promises of a follower, which then votes for nobody.
func TestLinksStopLeadingWhileTheRoleWaitsForItsDisk(t *testing.T) {
	virtual.Test(func(t *testing.T) {
		b := prepareBare(t, hooks{})
		links := &leasingLinks{bareLinks: bareLinks{b.InmemTransport, b}}
		role := hangingRole{make(chan struct{})}
		n := New(Options{Self: 1, Times: timing.Scale(1).MDS(), Links: links, Role: role,
			Machine: batchMachine{bareMachine{b}}, Log: pairStore{bareStore{b.InmemStore, b}}, Snapshots: b.snapshots,
			Applied: func() uint64 { return 0 }, Failed: func(err error) { t.Error(err) }, Logger: slog.New(slog.DiscardHandler)})
		b.must(n.Start())
		defer func() { b.must(n.Close()) }()
		defer close(role.diskWorks)
		time.Sleep(3 * n.opts.Times.Heartbeat)
		first := n.Term()
		if got := links.leads.Load(); got != first {
			t.Fatalf("the links lead in term %d, want %d", got, first)
		}

		ask[raft.AppendEntriesResponse](b, appendFrom2(first+1, 1, 1))
		synctest.Wait()
		if got := links.leads.Load(); got != 0 {
			t.Errorf("raft follows in term %d, and the links still lead in term %d", n.Term(), got)
		}
	})(t)
}
