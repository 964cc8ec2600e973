package chunkserver

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

func TestReadNeedsTheVoterThatTheLeaderLeftItTo(t *testing.T) {
	for name, failing := range map[string]func(*backend.Op){
		"refuses": func(op *backend.Op) { complete(op, backend.ErrNotLeader) },
		"knows no voter": func(op *backend.Op) {
			op.Voter = backend.Voter{}
			complete(op, nil)
		},
		"is silent": func(op *backend.Op) { t.Cleanup(func() { complete(op, nil) }) },
	} {
		named := backend.Voter{Wanted: true, Server: 2, Term: 5}
		var confirmedByLeader atomic.Int32
		first, leader := serveMemory(t)
		leader.onSubmit = func(op *backend.Op) {
			if op.Voter != named {
				confirmedByLeader.Add(1)
				op.Voter = named
			}
			complete(op, nil)
		}
		second, voter := serveIO(t, 2, ""), &scripted{onSubmit: func(op *backend.Op) { complete(op, nil) }}
		second.replicas.set(0, voter)
		c := dialChunks(t, bookOf(first, second), remote.Options{})
		read := func() (byLeader bool, err error) {
			before := confirmedByLeader.Load()
			err = start(c, newOp(backend.OpRead, 0, 4096)).wait(t)
			return confirmedByLeader.Load() > before, err
		}

		poll.Wait{Limit: testTimeout}.Until(t, "the client asks the voter", func() bool {
			byLeader, err := read()
			return !byLeader && err == nil
		})
		voter.script(func(s *scripted) { s.onSubmit = failing })
		if _, err := read(); !errors.Is(err, backend.ErrOverload) {
			t.Errorf("the voter %s, and the read ends with %v", name, err)
		}
		if byLeader, err := read(); !byLeader || err != nil {
			t.Errorf("the voter %s, and the repetition ends with %v; confirmed by the leader: %v", name, err, byLeader)
		}
	}
}

func complete(op *backend.Op, err error) {
	op.Err = err
	op.Done.OpDone(op)
}
