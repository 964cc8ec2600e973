package replicated

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftgroup"
)

// A term of office:
//
//	elected ── links.Lead, a barrier ──► barrier applied: Begin ──► in office ──► deposed: end
//
// raft's NotifyCh never skips a change, so that every term that was begun is ended.
type terms struct {
	// Changed also wakes at changes of office, and when this member fails.
	raftgroup.Leader
	notify chan bool
	// ready has terms whose barrier was applied.
	ready chan *term
	// stays says that a transfer has failed.
	stays chan struct{}
	// newest is the last term that was begun: raft ends it at once, and runTerms cleans up.
	newest atomic.Pointer[term]
	// office is the term that is being served, nil for none.
	office atomic.Pointer[term]
}

// notifyDepth is more changes of leadership than there can be while a term begins or ends.
const notifyDepth = 64

func (t *terms) init() {
	t.notify = make(chan bool, notifyDepth)
	t.stays = make(chan struct{}, 1)
	t.ready = make(chan *term, notifyDepth)
}

// observe is Observe, and ends the term at once when raft does.
func (t *terms) observe(o *raft.Observation) bool {
	if state, ok := o.Data.(raft.RaftState); ok && state != raft.Leader {
		if last := t.newest.Load(); last != nil {
			last.cancel()
		}
	}
	return t.Observe(o)
}

// runTerms begins and ends terms of office.
func (m *Member) runTerms() {
	var current *term
	end := func() {
		if current != nil {
			m.endTerm(current)
			current = nil
		}
	}
	defer end()
	for {
		select {
		case leads := <-m.terms.notify:
			end()
			if leads {
				current = m.elected()
			}
		case t := <-m.terms.ready:
			if t == current {
				m.begin(t)
			}
		case <-m.terms.stays:
			if current != nil && current.life.Err() == nil {
				m.links.Lead(current.number)
			}
		case <-m.life.Done():
			return
		}
	}
}

// elected takes the lease, and waits in the background until all that was acknowledged before is
// applied.
func (m *Member) elected() *term {
	t := newTerm(m, m.terms.Elected())
	m.terms.newest.Store(t)
	m.configure()
	m.links.Lead(t.number)
	m.tasks.Go(func() {
		if err := raftgroup.Await(m.life, m.raft.Barrier(0)); err == nil {
			m.terms.ready <- t // never more than notifyDepth: one per notice
		}
	})
	return t
}

func (m *Member) begin(t *term) {
	begun := time.Now()
	end, err := m.opts.Begin(t)
	switch {
	case err != nil && t.life.Err() == nil && m.confirmed(t):
		m.fail(fmt.Errorf("begin term %d: %w", t.number, err))
		return
	case err != nil:
		m.log.Info("deposed before the term began", "term", t.number, "err", err)
		return
	}
	t.end = end
	m.terms.office.Store(t)
	m.terms.Changed.Wake()
	m.log.Info("leads the MDS", "term", t.number, "loaded_in", time.Since(begun))
}

// confirmed says whether a term that had an error goes on: then the error is not that it is over.
func (m *Member) confirmed(t *term) bool {
	ctx, cancel := context.WithTimeout(t.life, m.opts.Heartbeat)
	defer cancel()
	return t.confirm(ctx) == nil
}

func (m *Member) endTerm(t *term) {
	t.cancel()
	m.links.Follow()
	served := m.terms.office.Swap(nil) != nil
	if t.end == nil {
		return
	}
	if err := t.end(); err != nil {
		m.log.Warn("ending a term", "term", t.number, "err", err)
	}
	if served {
		m.log.Info("leads the MDS no longer", "term", t.number)
	}
}

// officeWait bounds how long Await waits for an election.
const officeWait = time.Second

// Await returns nil while this member is in office. If another one leads it says so at once, with a
// *backend.OtherMDSError; while there is no leader it waits a moment for the next.
func (m *Member) Await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, officeWait)
	defer cancel()
	for {
		changed := m.terms.Changed.Wait()
		if t := m.terms.office.Load(); t != nil && t.life.Err() == nil {
			return nil
		}
		if err := m.failure(); err != nil {
			return fmt.Errorf("%w: this MDS has failed: %v", backend.ErrClosed, err)
		}
		leader, term := m.terms.Known()
		if leader != 0 && leader != m.self.ID && !m.net.Lost(leader) {
			return &backend.OtherMDSError{Address: m.book()[leader], Term: term}
		}
		select {
		case <-changed:
		case <-m.life.Done():
			return fmt.Errorf("%w: this MDS is stopping", backend.ErrClosed)
		case <-ctx.Done():
			return &backend.OtherMDSError{Term: term}
		}
	}
}

// Ready waits until a member that is alone is in office. Others it does not wait for: they may need
// members that are not running yet.
func (m *Member) Ready(ctx context.Context) error {
	for {
		changed := m.terms.Changed.Wait()
		voters := votersOf(m.configuration())
		alone := len(voters) == 1 && voters[0] == m.self.ID
		if err := m.failure(); err != nil || !alone || m.terms.office.Load() != nil {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
