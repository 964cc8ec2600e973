package replicated

import (
	"context"
	"errors"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// changesBytes is the size at which an answer to GetChanges ends. Its last entry may exceed that.
const changesBytes = 1 << 20

// GetChanges implements pb.MembersServer. Only the leader answers: a follower may lag behind.
func (s *service) GetChanges(ctx context.Context, r *pb.GetChangesRequest) (*pb.GetChangesReply, error) {
	if err := s.Await(ctx); err != nil {
		return nil, err
	}
	var mark store.Mark
	var now backend.Progress
	var servers []store.Server
	err := s.view(func(state *store.State) error {
		mark = state.Mark()
		return state.View(ctx, func(tx store.Txn) (err error) {
			if now, err = store.ProgressAt(tx, mark.Index); err == nil {
				servers, err = store.Servers(tx)
			}
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	reply := &pb.GetChangesReply{Cluster: s.self.Cluster, Now: pb.ProgressOf(now)}
	switch {
	case !slices.Contains(store.CopyHolders(servers), backend.ServerID(r.GetServer())):
		reply.Unwanted = true
	case r.GetIndex() == mark.Index && r.GetHash() == mark.Hash:
	case r.GetIndex() == 0 || r.GetIndex() >= mark.Index:
		reply.GetFile = true
	default:
		err = s.entriesAfter(r.GetIndex(), mark.Index, reply)
	}
	return reply, err
}

// entriesAfter adds to reply the changes of the log entries in (after, last].
func (m *Member) entriesAfter(after, last uint64, reply *pb.GetChangesReply) error {
	size := 0
	for index := after + 1; index <= last; index++ {
		if size >= changesBytes {
			reply.More = true
			return nil
		}
		var log raft.Log
		if err := m.entries.GetLog(index, &log); errors.Is(err, raft.ErrLogNotFound) {
			reply.Entries, reply.GetFile = nil, true
			return nil
		} else if err != nil {
			return err
		}
		if log.Type != raft.LogCommand {
			continue
		}
		size += len(log.Data)
		reply.Entries = append(reply.Entries, &pb.GetChangesReply_Entry{Index: log.Index, Term: log.Term, Changes: log.Data})
	}
	return nil
}
