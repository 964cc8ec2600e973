package raftnode

import "github.com/hashicorp/raft"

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
	var last raft.Log
	if t.log.GetLog(resp.LastLog, &last) != nil {
		return nil // the rejection stands
	}
	probe := &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term, PrevLogEntry: last.Index, PrevLogTerm: last.Term}
	var answer raft.AppendEntriesResponse
	if err := t.Transport.AppendEntries(id, to, probe, &answer); err != nil {
		return err
	}
	if answer.Success {
		req.Entries = req.Entries[:min(uint64(len(req.Entries)), last.Index-req.PrevLogEntry)]
		*resp = answer
	}
	return nil
}
