package raftnode

import (
	"io"

	"github.com/hashicorp/raft"
)

// transport is the links as raft sees them. It has no Close, because the links outlive a restart of raft.
type transport struct {
	Transport
	log raft.LogStore
}

// AppendEntries implements raft.Transport, and copes with a follower that has compacted the entries of the
// request. That happens when its acknowledgements were lost. Raft's follower rejects such a request, and the
// leader then goes further back. If the leader's log still has its first entry, they go on like that for ever.
//
// So after a rejection, the follower is asked whether its last entry is the leader's. If so, the logs match up to
// that entry, and the follower has accepted that part of the request already.
func (t transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := t.Transport.AppendEntries(id, to, req, resp)
	if err != nil || resp.Success || resp.Term != req.Term || len(req.Entries) == 0 || resp.LastLog <= req.PrevLogEntry {
		return err
	}
	matches, err := t.endsInOurLog(id, to, req.RPCHeader, req.Term, resp.LastLog)
	if matches {
		req.Entries = req.Entries[:min(uint64(len(req.Entries)), resp.LastLog-req.PrevLogEntry)]
		resp.Success = true
	}
	return err
}

// InstallSnapshot implements raft.Transport, and sends no raft snapshot to a follower that has its entries. The
// leader may not know that, if acknowledgements were lost. Raft's follower would install it all the same, and so go
// back behind entries that it has acknowledged or applied.
//
// The question also makes a follower that has just started accept this leader. It could not do that during the
// installation, and would cancel it because it hears of no leader.
func (t transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	answer, err := t.probe(id, to, req.RPCHeader, req.Term, req.LastLogIndex, req.LastLogTerm)
	if err == nil && !answer.Success && answer.Term == req.Term && answer.LastLog > req.LastLogIndex {
		answer.Success, err = t.endsInOurLog(id, to, req.RPCHeader, req.Term, answer.LastLog)
	}
	if err != nil {
		return err
	}
	if answer.Success || answer.Term > req.Term {
		*resp = raft.InstallSnapshotResponse{RPCHeader: answer.RPCHeader, Term: answer.Term, Success: answer.Success}
		return nil
	}
	return t.Transport.InstallSnapshot(id, to, req, resp, data)
}

// endsInOurLog says whether the follower's last entry, which has the index last, is in the leader's log too.
func (t transport) endsInOurLog(id raft.ServerID, to raft.ServerAddress, header raft.RPCHeader, term, last uint64) (bool, error) {
	var entry raft.Log
	if t.log.GetLog(last, &entry) != nil {
		return false, nil
	}
	answer, err := t.probe(id, to, header, term, entry.Index, entry.Term)
	return err == nil && answer.Success, err
}

// probe sends a request without entries, which succeeds if the follower has the given entry.
func (t transport) probe(id raft.ServerID, to raft.ServerAddress, header raft.RPCHeader, term, index, entryTerm uint64) (answer raft.AppendEntriesResponse, err error) {
	req := &raft.AppendEntriesRequest{RPCHeader: header, Term: term, PrevLogEntry: index, PrevLogTerm: entryTerm}
	err = t.Transport.AppendEntries(id, to, req, &answer)
	return answer, err
}
