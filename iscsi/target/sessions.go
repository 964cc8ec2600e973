package target

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/registry"
)

// nexusID identifies an I_T nexus (4.4). A new session replaces an earlier one with the same id.
type nexusID struct {
	initiator, target string
	isid              iscsi.ISID
}

// sessions is the table of the sessions that are not over.
type sessions struct {
	mu     sync.Mutex // guards all below
	byTSIH map[uint16]*session
	byID   map[nexusID]*session // without discovery sessions
	last   uint16               // the last TSIH that was assigned
}

// maxSessions is half of the session handles, so that a free one is found soon.
const maxSessions = 1 << 15

// open assigns a session its handle (TSIH). It first ends an earlier session of the same nexus (session reinstatement,
// 6.3.5). If tsih is set, the initiator is reinstating the connection of that session (6.3.4), which has the same effect
// because a session has only one connection.
func (t *sessions) open(ctx context.Context, s *session, tsih uint16) error {
	for {
		t.mu.Lock()
		old, err := t.predecessor(s, tsih)
		if err != nil || old == nil {
			if err == nil {
				err = t.add(s, tsih)
			}
			t.mu.Unlock()
			return err
		}
		t.mu.Unlock()
		old.conn.Cut("its initiator logged in again")
		select {
		case <-old.over:
			if s.joined {
				s.inherited = &old.params
			}
		case <-ctx.Done():
			return fmt.Errorf("%w: the session before this one does not end", iscsi.ErrUnavailable)
		}
		// The old session is over: its handle is free for this one.
	}
}

// predecessor returns the session that has to end first.
func (t *sessions) predecessor(s *session, tsih uint16) (*session, error) {
	if s.discovery {
		if tsih != 0 {
			return nil, iscsi.ErrNoSession
		}
		return nil, nil
	}
	old := t.byID[s.id]
	if tsih == 0 || s.joined {
		return old, nil
	}
	switch {
	case old == nil || old.tsih != tsih:
		return nil, iscsi.ErrNoSession
	case old.cid != s.cid:
		return nil, iscsi.ErrTooManyConnections
	}
	s.joined = true
	return old, nil
}

func (t *sessions) add(s *session, tsih uint16) error {
	if len(t.byTSIH) >= maxSessions {
		return iscsi.ErrOutOfResources
	}
	if tsih == 0 || t.byTSIH[tsih] != nil {
		if tsih != 0 {
			return iscsi.ErrNoSession
		}
		for t.last++; t.last == 0 || t.byTSIH[t.last] != nil; t.last++ {
		}
		tsih = t.last
	}
	if t.byTSIH == nil {
		t.byTSIH, t.byID = make(map[uint16]*session), make(map[nexusID]*session)
	}
	s.tsih = tsih
	t.byTSIH[tsih] = s
	if !s.discovery {
		t.byID[s.id] = s
	}
	return nil
}

// remove forgets a session that is over.
func (t *sessions) remove(s *session) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byTSIH[s.tsih] == s {
		delete(t.byTSIH, s.tsih)
	}
	if t.byID[s.id] == s {
		delete(t.byID, s.id)
	}
}

// of returns the sessions with a target or, for "", all sessions except those for discovery.
func (t *sessions) of(target string) []*session {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []*session
	for _, s := range t.byID {
		if target == "" || s.target == target {
			all = append(all, s)
		}
	}
	slices.SortFunc(all, func(a, b *session) int { return int(a.tsih) - int(b.tsih) })
	return all
}

// Sessions lists the sessions with a target, or with all for "".
func (s *Server) Sessions(target string) []registry.SessionInfo {
	var infos []registry.SessionInfo
	for _, x := range s.sessions.of(target) {
		infos = append(infos, registry.SessionInfo{
			Target: x.target, Initiator: x.initiator, User: x.user, Address: x.conn.Remote(), Since: x.since,
			Traffic: x.traffic.soFar(),
		})
	}
	return infos
}
