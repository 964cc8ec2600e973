package raftlog

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Durable returns the index up to which the group's entries are on stable storage. Entries that a
// raft snapshot has replaced count too.
func (g *Group) Durable() uint64 { return g.durable.Load() }

// AfterDurable calls fn once everything that the group has appended so far is on stable storage. If
// it is already, AfterDurable calls fn itself. Otherwise a goroutine of the log does, which fn must
// not block; it calls the functions of one group in order. If the log fails first, fn is never
// called.
func (g *Group) AfterDurable(fn func()) {
	l := g.parent
	l.mu.Lock()
	switch {
	case g.round <= l.durableRound:
		l.mu.Unlock()
		if l.failed() == nil {
			fn()
		}
		return
	case l.err != nil:
	case g.round == l.round:
		l.after = append(l.after, fn)
	default:
		l.writingAfter = append(l.writingAfter, fn)
	}
	l.mu.Unlock()
}

func (l *Log) failed() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// WaitDurable waits until index is durable. It returns backend.ErrIO if the log fails, and
// backend.ErrInvalid if the group has no such entry.
func (g *Group) WaitDurable(index uint64) error {
	l := g.parent
	for {
		if g.durable.Load() >= index {
			return nil
		}
		l.mu.Lock()
		if g.durable.Load() >= index {
			l.mu.Unlock()
			return nil
		}
		if index > g.last || g.damage != nil {
			err := g.damage
			if err == nil {
				err = fmt.Errorf("%w: waiting for entry %d of %v, which ends at %d", backend.ErrInvalid, index, g.id, g.last)
			}
			l.mu.Unlock()
			return err
		}
		// The entry may be in the round that is being written, though the group has queued more since.
		done := l.roundDone(min(g.round, l.durableRound+1))
		l.mu.Unlock()
		if err := l.await(done); err != nil {
			return err
		}
	}
}
