package volume

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// nearReplicas has its leader on server 1 and a near follower on server 2. Operations wait until the test ends them.
type nearReplicas struct {
	promptReplicas
	t    *testing.T
	v    *Volume
	sent chan *backend.Op
}

func (n *nearReplicas) Submit(op *backend.Op) {
	if op.Len == 0 { // a claim or a proof
		op.Err = nil
		op.Done.OpDone(op)
		return
	}
	n.sent <- op
}

func (n *nearReplicas) ChooseReader(leader backend.ServerID, _ []backend.ServerID, failed backend.ServerID, _ int64) (backend.ServerID, time.Duration) {
	return map[backend.ServerID]backend.ServerID{0: 2, 2: 3}[failed], time.Second
}

func (n *nearReplicas) IsNear(id backend.ServerID) bool { return id == 2 }

func withNearReplicas(t *testing.T, test func(n *nearReplicas)) {
	synctest.Test(t, func(t *testing.T) {
		n := &nearReplicas{t: t, sent: make(chan *backend.Op, 1)}
		n.v = openWith(t, &scriptedMeta{size: holed}, n, Options{})
		n.v.router.LeaderIs(1, 1, 1)
		n.end(n.start(backend.OpWrite, 0), 10, nil)
		test(n)
	})
}

// start submits a request of the sole writer for a block, and returns its operation.
func (n *nearReplicas) start(kind backend.OpKind, block int64) *backend.Op {
	n.v.Submit(&Request{Op: kind, Off: block * 4096, Len: 4096, Data: make([]byte, 4096), Done: make(signal, 1), SoleWriter: true})
	return <-n.sent
}

// end completes an operation, with an index of the log unless that is 0. It returns the operation if it is sent again.
func (n *nearReplicas) end(op *backend.Op, index uint64, err error) *backend.Op {
	op.Applied, op.Err = backend.Position{Term: 1, Index: index}, err
	op.Done.OpDone(op)
	synctest.Wait()
	if len(n.sent) == 0 {
		return nil
	}
	return <-n.sent
}

// wantRead reads a block, and demands the index that the follower is asked for, or with 0 that the leader is asked.
func (n *nearReplicas) wantRead(when string, block int64, index uint64) {
	n.t.Helper()
	op := n.start(backend.OpRead, block)
	if op.After.Index != index || (op.Server == 1) != (index == 0) {
		n.t.Errorf("%s: the read goes to %v after %+v, want the index %d", when, op.Server, op.After, index)
	}
	n.end(op, 0, nil)
}

func TestReadNamesTheLastChangeOfItsOwnBlocks(t *testing.T) {
	withNearReplicas(t, func(n *nearReplicas) {
		write := n.start(backend.OpWrite, 1)
		n.wantRead("during a write", 1, 0)
		n.wantRead("beside a write", 2, 10)
		n.end(write, 11, nil)
		n.wantRead("after a write", 1, 11)
		n.wantRead("beside a write that is done", 2, 10)
		for i := range uint64(100) {
			n.end(n.start(backend.OpWrite, 5), 12+i, nil)
		}
		op := n.start(backend.OpRead, 1)
		if op.After.Index < 11 {
			t.Errorf("a write is forgotten: %+v", op.After)
		}
		n.end(op, 0, nil)
	})
}

// The follower may have applied the write already, and the leader not yet when the next read arrives there.
func TestReadThatAWriteOvertakesIsRepeatedAtTheLeader(t *testing.T) {
	withNearReplicas(t, func(n *nearReplicas) {
		read, write := n.start(backend.OpRead, 1), n.start(backend.OpWrite, 1)
		if again := n.end(read, 0, nil); again == nil || again.Server != 1 {
			t.Error("the follower's answer counts")
		} else {
			n.end(again, 0, nil)
		}
		n.end(write, 11, nil)
	})
}

func TestOnlyTheLeaderReadsWhileAFailedWriteMayStillBeApplied(t *testing.T) {
	withNearReplicas(t, func(n *nearReplicas) {
		n.end(n.start(backend.OpWrite, 1), 0, backend.ErrInvalid)
		n.wantRead("after a failed write", 1, 0)
		n.end(n.start(backend.OpWrite, 5), 20, nil)
		n.wantRead("after the next write", 1, 20)
	})
}

func TestOnlyTheLeaderReadsAfterChangesPastTheRouter(t *testing.T) {
	withNearReplicas(t, func(n *nearReplicas) {
		earlier := n.start(backend.OpWrite, 5)
		n.v.router.DistrustLeaders()
		n.end(earlier, 11, nil)
		n.wantRead("after a rollback", 1, 0)
		n.end(n.start(backend.OpRead, 1), 30, nil)
		n.wantRead("after the leader's answer", 1, 30)
	})
}

func TestReadEndsAtTheLeaderIfFollowersFail(t *testing.T) {
	withNearReplicas(t, func(n *nearReplicas) {
		var servers []backend.ServerID
		op := n.start(backend.OpRead, 1)
		for _, err := range []error{backend.ErrLate, backend.ErrChecksum, nil} {
			servers = append(servers, op.Server)
			op = n.end(op, 0, err)
		}
		if !slices.Equal(servers, []backend.ServerID{2, 3, 1}) || op != nil {
			t.Errorf("the read went to %v", servers)
		}
	})
}
