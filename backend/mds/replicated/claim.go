package replicated

import (
	"context"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/rare"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// leastTerm is how long a leader serves before it gives way to a claim, so that gateways which reach different
// members each get their turn.
const leastTerm = 2 * time.Second

var gaveWay = rare.Mark("MDS: a leader hands over because a gateway cannot reach it")

// Claim implements pb.MembersServer. It does not wait for the transfer.
func (s *service) Claim(_ context.Context, r *pb.ClaimRequest) (*pb.ClaimReply, error) {
	leader, term := s.node.Leader()
	if leader == 0 || leader == s.self.ID || term != r.GetTerm() {
		return &pb.ClaimReply{}, nil
	}
	return &pb.ClaimReply{}, pb.ToStatus(s.links.Claim(leader))
}

// claimed hands over to a follower that has asked for it. It must not block.
func (m *Member) claimed(follower backend.ServerID) {
	t := m.office.Load()
	if t == nil || time.Since(t.begun) < leastTerm {
		return
	}
	m.tasks.Go(func() {
		m.log.Warn("handing over, since a gateway cannot reach this MDS", "to", uint32(follower))
		if _, err := m.HandOver(m.life, follower); err == nil {
			gaveWay.Reached()
		} else if m.life.Err() == nil {
			m.log.Warn("handing over", "err", err)
		}
	})
}
