package raftnode

import (
	"context"
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

type future chan error

func (f future) Error() error { return <-f }

func TestAFutureThatIsNeverAnsweredEndsWithItsRaft(t *testing.T) {
	f := make(future, 1)
	defer close(f)
	life, stop := context.WithCancel(t.Context())
	f <- raft.ErrNotLeader
	if err := await(life, f); !errors.Is(err, raft.ErrNotLeader) {
		t.Errorf("answered: %v", err)
	}
	stop()
	if err := await(life, f); !errors.Is(err, raft.ErrRaftShutdown) {
		t.Errorf("never answered: %v", err)
	}
}
