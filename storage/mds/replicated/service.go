package replicated

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
)

// service implements pb's service Members.
type service struct {
	pb.UnimplementedMembersServer
	*Member
}

// Service returns the gRPC service for other members and for operators.
func (m *Member) Service() pb.MembersServer { return &service{Member: m} }

func memberOf(s raft.Server) *pb.Member {
	return &pb.Member{Id: uint32(raftnet.ParsePeer(s.ID)), Address: string(s.Address), Voter: s.Suffrage == raft.Voter}
}

// Who implements pb.MembersServer. Before it answers that the group's metadata are older than the caller's, it confirms
// its leadership, because a deposed leader merely lacks the changes of its successor. In all other cases it answers
// without waiting.
func (s *service) Who(ctx context.Context, r *pb.WhoRequest) (*pb.MemberList, error) {
	s.failIfDisplacingMember(r)
	if role := pb.Caller(ctx).Role; role == "mds" || role == "" {
		s.heardAt(r.GetCluster(), backend.ServerID(r.GetSelf()), r.GetAddress())
	}
	leader, term := s.node.Leader()
	list := &pb.MemberList{
		TimeScale: uint32(s.opts.TimeScale),
		Unused:    s.unused(), Program: version.Program(), Version: version.Current, Address: s.opts.Address, NowNs: time.Now().UnixNano(),
		Self: uint32(s.self.ID), Cluster: s.self.Cluster, Applied: s.applied.Load(), Term: term,
	}
	end := s.node.LogEnd()
	list.LastTerm, list.LastIndex = end.Term, end.Index
	book := s.memberAddresses()
	for _, one := range s.node.Configuration().Servers {
		one.Address = cmp.Or(raft.ServerAddress(book[raftnet.ParsePeer(one.ID)]), one.Address)
		list.Members = append(list.Members, memberOf(one))
		if raftnet.ParsePeer(one.ID) == leader && !s.net.Lost(leader) {
			list.Leader, list.LeaderAddress = uint32(leader), string(one.Address)
		}
	}
	s.addTroubles(list)
	var err error
	if seen, office := r.GetMetadata(), s.servedTerm.Load(); seen != nil && office != nil {
		list.Older, err = s.lacks(ctx, seen.ToBackend())
		list.Older = list.Older && office.Confirm(ctx) == nil
	}
	return list, err
}

// Join implements pb.MembersServer.
func (s *service) Join(ctx context.Context, r *pb.JoinRequest) (*pb.JoinReply, error) {
	if err := s.Await(ctx); err != nil {
		return nil, err
	}
	return s.join(ctx, r)
}

// HandOver implements pb.MembersServer.
func (s *service) HandOver(ctx context.Context, r *pb.HandOverRequest) (*pb.HandOverReply, error) {
	if err := s.Await(ctx); err != nil {
		return nil, err
	}
	leader, err := s.Member.HandOver(ctx, backend.ServerID(r.GetTo()))
	return &pb.HandOverReply{Leader: uint32(leader)}, err
}

// HandOver transfers the leadership to another voter, or for 0 to the most up-to-date one, and returns when that one
// leads. It returns backend.ErrInvalid if to is no voter, and backend.ErrBusy if no other voter takes over.
func (m *Member) HandOver(ctx context.Context, to backend.ServerID) (backend.ServerID, error) {
	voters := m.node.Voters()
	switch {
	case to == m.self.ID:
		return to, nil
	case to != 0 && !slices.Contains(voters, to):
		return 0, fmt.Errorf("%w: mds%d is no MDS of this cluster that votes; those are %s", backend.ErrInvalid, to, names(voters))
	case len(voters) < 2:
		return 0, fmt.Errorf("%w: there is no other MDS that could lead", backend.ErrBusy)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*(m.times.Transfer+m.times.Heartbeat)) // all steps, and the election after them
	defer cancel()
	leader, err := m.node.Transfer(ctx, to)
	if err != nil {
		return 0, fmt.Errorf("%w: the other MDS has not taken over; `curve-nbd mds list` shows which ones run: %v", backend.ErrBusy, err)
	}
	return leader, nil
}

func names(ids []backend.ServerID) string {
	return strings.Join(each.Map(ids, func(id backend.ServerID) string { return fmt.Sprintf("mds%d", id) }), ", ")
}

// RemoveMember implements pb.MembersServer. It deletes the member's record first, because a member without a record
// cannot join again.
func (s *service) RemoveMember(ctx context.Context, r *pb.RemoveMemberRequest) (*pb.RemoveMemberReply, error) {
	if err := s.Await(ctx); err != nil {
		return nil, err
	}
	t := s.servedTerm.Load()
	if t == nil {
		return nil, backend.ErrClosed
	}
	id := backend.ServerID(r.GetId())
	conf := s.node.Configuration()
	if err := s.checkRemoval(ctx, conf, id); err != nil {
		return nil, err
	}
	if id == s.self.ID {
		// The next leader removes it: the caller is sent there.
		if _, err := s.Member.HandOver(ctx, 0); err != nil {
			return nil, err
		}
		return nil, s.Await(ctx)
	}
	s.members.Lock()
	defer s.members.Unlock()
	if err := t.Update(ctx, func(tx store.Txn) error { return store.RemoveMember(tx, id) }); err != nil {
		return nil, err
	}
	s.log.Info("an MDS is removed", "mds", uint32(id))
	return &pb.RemoveMemberReply{}, membersError(s.node.Remove(t.life, id))
}

// checkRemoval refuses to remove an unknown member, the last voter, or a voter without which the reachable ones would
// be no majority.
func (s *service) checkRemoval(ctx context.Context, conf raft.Configuration, id backend.ServerID) error {
	book := addressesOf(conf)
	voters, _ := raftnode.MembersOf(conf)
	if _, ok := book[id]; !ok {
		all := each.Map(conf.Servers, func(s raft.Server) backend.ServerID { return raftnet.ParsePeer(s.ID) })
		return fmt.Errorf("%w: the cluster has no mds%d: it has %s", backend.ErrNotFound, id, names(all))
	}
	if !slices.Contains(voters, id) {
		return nil
	}
	if len(voters) == 1 {
		return fmt.Errorf("%w: mds%d is the only MDS that votes: have others join first", backend.ErrInvalid, id)
	}
	well := 0
	for _, v := range voters {
		if v != id && (v == s.self.ID || !s.net.Lost(v)) {
			well++
		}
	}
	if left := len(voters) - 1; well <= left/2 {
		return fmt.Errorf("%w: without mds%d only %d of %d MDS would be at work, which is no majority: start the others first", backend.ErrBusy, id, well, left)
	}
	return nil
}

// GetFile implements pb.MembersServer.
func (s *service) GetFile(r *pb.GetFileRequest, out pb.Members_GetFileServer) error {
	return pb.ToStatus(s.upload(out.Context(), r.GetIndex(), out.Send))
}
