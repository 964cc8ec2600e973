package testkit

import (
	"errors"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// TestReplicas tests a backend that has backend.Replicas, with at least two for each copyset.
// The leaders must not change unless a test asks for it.
func TestReplicas(t *testing.T, with WithBackend) {
	runWhole(t, with, func(has backend.Traits) bool { return has.Replicas != nil }, []wholeCase{
		{"OnlyTheLeaderServes", (*wholeTest).onlyTheLeaderServes},
		{"WatchBeginsWithKnownLeaders", (*wholeTest).watchBeginsWithKnown},
		{"ChangeThatIsSentAgainIsNotApplied", (*wholeTest).changesApplyOnce},
		{"FlushShutsOlderEpochsOut", (*wholeTest).flushFences},
		{"ClaimMovesTheLeadership", (*wholeTest).claimMovesLeadership},
		{"CancelCompletesOnce", (*wholeTest).cancelCompletes},
	})
}

func (t *wholeTest) follower(v view) backend.ServerID {
	t.Helper()
	leader := t.leader(v)
	others := slices.DeleteFunc(slices.Clone(t.peers(v)), func(p backend.ServerID) bool { return p == leader })
	if len(others) == 0 {
		t.Fatal("the copyset has only one replica")
	}
	return others[0]
}

func (t *wholeTest) onlyTheLeaderServes() {
	v := t.create("v")
	t.write(v, 0, 1)
	for _, kind := range []backend.OpKind{backend.OpRead, backend.OpWrite} {
		op := t.op(v, kind, 0, 2)
		op.Server = t.leader(v)
		if t.chunks.Try(op) {
			t.Errorf("Try has served a %v", kind)
		}
		op.Server = t.follower(v)
		t.is("at a follower", SubmitAndWait(t.chunks, op), backend.ErrNotLeader)
	}
	t.shows(v, 1)
}

func (t *wholeTest) watchBeginsWithKnown() {
	v := t.create("v")
	t.write(v, 0, 1)
	var late leaders
	t.Replicas.Watch(&late)
	defer t.Replicas.Unwatch(&late)
	t.eventually("a report without a question", func() bool { return late.of(v.chunk.Copyset).server != 0 })
}

func (t *wholeTest) changesApplyOnce() {
	v := t.create("v")
	first := t.op(v, backend.OpWrite, 0, 1)
	t.is("write", t.do(v, first), nil)
	t.write(v, 0, 2)
	t.is("the first write again", t.do(v, first), nil)
	t.shows(v, 2)

	givenUp, next := t.op(v, backend.OpWrite, 0, 3), t.op(v, backend.OpWrite, 0, 4)
	next.Low = next.Seq
	t.is("write", t.do(v, next), nil)
	t.is("a write below Low", t.do(v, givenUp), nil)
	t.shows(v, 4)
}

func (t *wholeTest) flushFences() {
	old := t.create("v")
	t.write(old, 0, 1)
	v := t.viewOf(mustOpen(t.T, t.meta, "v", "other", backend.OpenTakeOver))
	flush := t.op(v, backend.OpFlush, 0, 0)
	flush.Len = 0
	t.is("flush", t.do(v, flush), nil)
	t.is("a write of the former owner", t.do(old, t.op(old, backend.OpWrite, 0, 2)), backend.ErrStaleEpoch)
	t.shows(v, 1)
}

func (t *wholeTest) claimMovesLeadership() {
	v := t.create("v")
	first := t.op(v, backend.OpWrite, 0, 1)
	t.is("write", t.do(v, first), nil)
	t.write(v, 0, 2)
	before, next := t.leaders.of(v.chunk.Copyset), t.follower(v)
	t.eventually("the report of a new leader", func() bool {
		t.Replicas.Claim(next, v.chunk.Copyset)
		now := t.leaders.of(v.chunk.Copyset)
		return now.server == next && now.term > before.term
	})
	t.is("the first write again", t.do(v, first), nil)
	t.shows(v, 2)
}

func (t *wholeTest) cancelCompletes() {
	v := t.create("v")
	t.write(v, 0, 1)
	done := make(signal, 2)
	for range 20 {
		op := t.op(v, backend.OpWrite, 1, 2)
		op.Server, op.Done = t.leader(v), done
		t.chunks.Submit(op)
		t.Replicas.Cancel(op)
		<-done
		if op.Err != nil && !errors.Is(op.Err, backend.ErrOutcomeUnknown) {
			t.Errorf("a cancelled write: %v", op.Err)
		}
	}
	t.shows(v, 1)
	if len(done) > 0 {
		t.Error("an operation was completed twice")
	}
}
