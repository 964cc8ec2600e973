package replicated

import (
	"context"

	"github.com/opencurve/curve-nbd/backend/pb"
)

// Claim implements pb.MembersServer. It does not wait for the transfer.
func (s *service) Claim(_ context.Context, r *pb.ClaimRequest) (*pb.ClaimReply, error) {
	leader, term := s.node.Leader()
	if leader == 0 || leader == s.self.ID || term != r.GetTerm() {
		return &pb.ClaimReply{}, nil
	}
	return &pb.ClaimReply{}, pb.ToStatus(s.links.Claim(leader))
}
