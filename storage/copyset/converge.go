package copyset

import (
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// This file connects the proposer to package brake, which slows writes down while a follower cannot catch up.

// InstallSnapshot implements raft.Transport. Each call is a round of a follower's catch-up.
func (n pacedNet) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	p := n.members.prop
	p.mu.Lock()
	limit := p.brake.RoundBegins(string(id), time.Now())
	p.mu.Unlock()
	if limit > 0 {
		p.slog.Info("slowing writes down until a follower has caught up", "follower", uint32(raftnet.ParsePeer(id)), "bytes_per_second", limit)
	}
	err := n.groupNet.InstallSnapshot(id, to, req, resp, data)
	p.mu.Lock()
	p.brake.RoundEnds(string(id), err == nil && resp.Success, time.Now())
	p.mu.Unlock()
	return err
}

// braked says whether the next entry must wait. If so, a timer proposes it later. Caller holds mu.
func (p *proposer) braked() bool {
	pause := p.brake.Pause(time.Now)
	if pause > 0 && !p.braking {
		p.braking = true
		time.AfterFunc(pause, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.braking = false
			if p.leading {
				p.proposeQueued()
			}
		})
	}
	return pause > 0
}
