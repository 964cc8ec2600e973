package replicated

import (
	"cmp"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/copyset/raftnet"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/problem"
)

// onsets has the time since which each member is in some state, for operators.
type onsets struct {
	mu    sync.Mutex // guards since
	since map[backend.ServerID]time.Time
}

func (o *onsets) note(id backend.ServerID, is bool, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case !is:
		delete(o.since, id)
	case o.since == nil:
		o.since = map[backend.ServerID]time.Time{id: now}
	case o.since[id].IsZero():
		o.since[id] = now
	}
}

func (o *onsets) of(id backend.ServerID) time.Time {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.since[id]
}

// noteOnsets looks which members are lost, and which have no vote.
func (m *Member) noteOnsets(now time.Time) {
	for _, s := range m.node.Configuration().Servers {
		id := raftnet.ParsePeer(s.ID)
		m.lostSince.note(id, m.net.Lost(id), now)
		m.joiningSince.note(id, s.Suffrage != raft.Voter, now)
	}
}

// ownProblem returns a problem of this MDS. The judge of the cluster adds its name, what it means, and what helps.
func ownProblem(kind problem.Kind, format string, args ...any) problem.Problem {
	return problem.New(kind, problem.Subject{}, format, args...)
}

// addTroubles adds to an answer what is wrong, and since when.
func (m *Member) addTroubles(list *pb.MemberList) {
	var what []string
	var problems []problem.Problem
	for _, t := range m.troubles() {
		what, problems = append(what, t.What), append(problems, t.Problem)
		since := pb.NsOf(t.Since)
		list.TroubleSinceNs = min(cmp.Or(list.TroubleSinceNs, since), since)
	}
	problems = append(problems, m.volumeProblems()...)
	list.Trouble, list.Problems = strings.Join(what, "; "), problem.ListOf(problems...).Encode()
	for _, member := range list.Members {
		id := backend.ServerID(member.Id)
		member.LostSinceNs, member.JoiningSinceNs = pb.NsOf(m.lostSince.of(id)), pb.NsOf(m.joiningSince.of(id))
	}
}
