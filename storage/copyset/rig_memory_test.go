package copyset

import (
	"context"
	"encoding/binary"
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// memLog is a log that is always durable, and outlives its replica.
type memLog struct{ *raft.InmemStore }

func (memLog) WaitDurable(uint64) error { return nil }

func (l memLog) SetAll(pairs ...raftlog.Pair) (err error) {
	for _, p := range pairs {
		if p.Key == keyVoteTerm || p.Key == keyTerm { // numbers are kept apart in an InmemStore
			err = errors.Join(err, l.SetUint64([]byte(p.Key), binary.LittleEndian.Uint64(p.Val)))
		} else {
			err = errors.Join(err, l.Set([]byte(p.Key), p.Val))
		}
	}
	return err
}
func (memLog) IsMonotonic() bool { return true }
func (memLog) Bytes() int64      { return 0 }

func (memLog) LastOld(int64) uint64 { return 0 }

// memNet is raft's in-memory transport, with leases that hold until taken away.
type memNet struct {
	*raft.InmemTransport
	leading  atomic.Bool
	noLease  atomic.Bool
	released atomic.Bool
}

func (n *memNet) Configure([]backend.ServerID)          {}
func (n *memNet) OnElectionTimeout(func(time.Duration)) {}
func (n *memNet) OnInstalled(func(func()))              {}
func (n *memNet) LeaderHeard() time.Time                { return time.Time{} }
func (n *memNet) Lead(uint64)                           { n.released.Store(false); n.leading.Store(true) }
func (n *memNet) Follow()                               { n.leading.Store(false) }
func (n *memNet) Abdicate(uint64)                       {}
func (n *memNet) Resume()                               {}
func (n *memNet) Release(context.Context)               { n.released.Store(true) }
func (n *memNet) OnClaim(func(backend.ServerID))        {}
func (*memNet) RequireLog(backend.LogPosition)          {}
func (n *memNet) Claim(backend.ServerID) error          { return backend.ErrNotSupported }

func (n *memNet) LeaseUntil() time.Time {
	if !n.leading.Load() || n.noLease.Load() || n.released.Load() {
		return time.Time{}
	}
	return time.Now().Add(time.Hour)
}

func (n *memNet) Confirm(ctx context.Context) error {
	for n.leading.Load() && n.LeaseUntil().IsZero() && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	if !n.leading.Load() {
		return backend.ErrNotLeader
	}
	return ctx.Err()
}

func (n *memNet) AfterConfirmation(to raftnet.Confirmer) {
	go func() { to.Confirmed(n.Confirm(context.Background())) }()
}

func (*memNet) Voter() (backend.ServerID, uint64) { return 0, 0 }
func (*memNet) Accepts(backend.Voter) bool        { return false }

func (n *memNet) AwaitLease(ctx context.Context) error {
	t := time.NewTicker(time.Millisecond)
	defer t.Stop()
	for n.LeaseUntil().IsZero() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
	return nil
}
