package replicated

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// role is the Member as the leader of its raft node. Its methods run on one goroutine.
type role struct {
	*Member
	// current is the term of the present leadership.
	current *term
}

// Elected implements raftnode.Role. It waits in the background until all that was acknowledged before is applied.
func (r *role) Elected(l *raftnode.Leadership, applied func(error)) {
	r.current = newTerm(r.Member, l)
	r.tasks.Go(func() { applied(r.node.Barrier()) })
}

// Serve implements raftnode.Role.
func (r *role) Serve(*raftnode.Leadership) { r.begin(r.current) }

// Deposed implements raftnode.Role.
func (r *role) Deposed(*raftnode.Leadership) { r.endTerm(r.current) }

// LeaderChanged implements raftnode.Role.
func (r *role) LeaderChanged() { r.changed.Wake() }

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
	m.servedTerm.Store(t)
	m.changed.Wake()
	m.log.Info("leads the MDS", "term", t.number, "loaded_in", time.Since(begun))
}

// confirmed reports whether this member still leads in the term t. If so, an error was not caused by the end of the
// term.
func (m *Member) confirmed(t *term) bool {
	ctx, cancel := context.WithTimeout(t.life, m.times.Heartbeat)
	defer cancel()
	return t.Confirm(ctx) == nil
}

func (m *Member) endTerm(t *term) {
	t.cancel()
	served := m.servedTerm.Swap(nil) != nil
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

// Await returns nil while this member serves as the leader. If another one leads, it returns a *backend.OtherMDSError
// at once. While there is no leader, it waits briefly for the election.
func (m *Member) Await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.times.Step)
	defer cancel()
	for {
		changed := m.changed.Wait()
		if t := m.servedTerm.Load(); t != nil && t.life.Err() == nil {
			return nil
		}
		if err := m.failure(); err != nil {
			return fmt.Errorf("%w: this MDS has failed: %v", backend.ErrClosed, err)
		}
		leader, term := m.node.Leader()
		if leader != 0 && leader != m.self.ID && !m.net.Lost(leader) {
			return &backend.OtherMDSError{Address: m.memberAddresses()[leader], Term: term}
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

// Ready waits until a sole member leads, or a new member is in the configuration. It does not wait for a leader of
// several members, because that may need members that are not running yet.
func (m *Member) Ready(ctx context.Context) error {
	m.awaitListed(ctx)
	err := m.changed.Until(ctx, func() bool { return m.failure() != nil || !m.node.Alone() || m.servedTerm.Load() != nil })
	return cmp.Or(m.failure(), err)
}
