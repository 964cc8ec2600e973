package raftnet

import "github.com/opencurve/curve-nbd/backend"

// Stand makes raft here stand for election at once. It is for a replica that is the only voter of its group, and need
// not wait for others.
func (g *Group) Stand() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.isClosed {
		g.injectLocked()
	}
}

// Lost says whether a peer is dead, or has been silent for so long that it may be.
func (n *Net) Lost(id backend.ServerID) bool {
	p := n.peer(id)
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dead || p.suspected.Load()
}

// Linked says whether there is a link to a peer.
func (n *Net) Linked(id backend.ServerID) bool {
	p := n.peer(id)
	return p != nil && p.control.Load() != nil
}

// FirstWords are the first bytes of each connection to a Net's listener. A shared listener recognises raft links by
// them.
const FirstWords = helloMagic
