package raftnode

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// await returns the error of a future, or raft.ErrRaftShutdown when life ends first. A raft that shuts down never
// answers the futures in its queues: a caller that waited for one would keep its server from stopping. Such a future
// leaves a goroutine behind.
func await(life context.Context, f raft.Future) error {
	return waits.Call(life, raft.ErrRaftShutdown, f.Error)
}
