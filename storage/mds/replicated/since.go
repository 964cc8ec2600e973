package replicated

import (
	"cmp"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// onsets has the time since which each member is in some state, for operators.
type onsets struct {
	onset.Board[backend.ServerID, struct{}]
}

func (o *onsets) note(kind problem.Kind, id backend.ServerID, is bool) {
	if is {
		o.Fail(kind, id, struct{}{})
	} else {
		o.OK(id)
	}
}

// noteOnsets records which members are unreachable, and which have no vote.
func (m *Member) noteOnsets() {
	for _, s := range m.node.Configuration().Servers {
		id := raftnet.ParsePeer(s.ID)
		m.lostSince.note(problem.MDSDown, id, m.net.Lost(id))
		m.joiningSince.note(problem.MDSNoVote, id, s.Suffrage != raft.Voter)
	}
}

// ownProblem returns a problem of this MDS. The code that judges the cluster's health adds the subject, the consequence
// and the advice.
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
	if m.servedTerm.Load() != nil {
		problems = append(problems, m.lostSecrets.Problems()...)
	}
	list.Trouble, list.Problems = strings.Join(what, "; "), problem.ListOf(problems...).Encode()
	lost, joining := m.lostSince.All(), m.joiningSince.All()
	for _, member := range list.Members {
		id := backend.ServerID(member.Id)
		member.LostSinceNs, member.JoiningSinceNs = pb.NsOf(lost[id].Since), pb.NsOf(joining[id].Since)
	}
}
