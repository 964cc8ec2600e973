package raftnode

import "github.com/opencurve/curve-nbd/internal/planted"

// Instrument, unless nil, replaces the options of every new Node. The simulation wraps the log, the links and
// the state machine with it, to check invariants, to delay goroutines, and to plant bugs.
var Instrument func(*Node, Options) Options

func instrument(n *Node, o Options) Options {
	if !planted.On || Instrument == nil {
		return o
	}
	return Instrument(n, o)
}
