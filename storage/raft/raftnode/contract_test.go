package raftnode

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// reliances lists everything that this program needs of hashicorp/raft and that the library does not promise.
// Each test runs the library alone, and fails if a new version behaves differently. Then change the code that
// is named beside it.
var reliances = []struct {
	what, who string
	test      func(*testing.T)
}{
	{"an entry is answered, sent or applied only after StoreLogs has returned", "raftlog returns before the fsync; raftnet.Gate and the state machines wait for it", testStoreComesFirst},
	{"requests are answered one at a time, in order", "raftnet's inbox", testAnswersInOrder},
	{"term and vote have known keys, are stored in a known order, and may be \"not found\"", "Ballots, raftlog", testKeysOfTermAndVote},
	{"the transport may shorten the entries of a request", "raftnet.fitAppend, transport.AppendEntries", testShortenedRequests},
	{"a pipeline's future counts by its response, and may be delivered again", "raftnet's pipeline and pauses", testFuturesCountByResponse},
	{"heartbeats have no entry and no index, and their answers alone keep a leader in office", "raftnet.answerHeartbeat", testHeartbeatsKeepTheLeader},
	{"a TimeoutNow from the member itself starts an election without a pre-vote", "raftnet's campaigns", testInjectedTimeoutNow},
	{"a vote's answer with a newer term ends a candidacy at once", "raftnet.RequestVote", testNewerTermEndsCandidacy},
	{"a request for a vote with an empty log raises the term and is not granted", "raftnet.adoptTermLocked", testAdoptedTerm},
	{"a follower compares a placeholder like an entry", "raftgroup.Log", testPlaceholderIsCompared},
	{"a leader whose request fails reads its log again, and sends its raft snapshot", "raftnet.Placeholder", testSnapshotAfterRefusedRequest},
	{"observers hear of a step down before the new term is stored", "Node.observe", testObserverComesFirst},
	{"NewRaft has started no goroutine when it panics on an unreadable entry", "guardedLog.start", testPanicAtStart},
}

func TestLibraryBehavesAsWeRelyOn(t *testing.T) {
	for _, r := range reliances {
		if !t.Run(r.what, virtual.Test(r.test)) {
			t.Errorf("this concerns: %s", r.who)
		}
	}
}

func appendFrom2(term, prev, prevTerm uint64, entries ...*raft.Log) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{RPCHeader: from(2), Term: term, PrevLogEntry: prev, PrevLogTerm: prevTerm, Entries: entries}
}

func testStoreComesFirst(t *testing.T) {
	follower := newBare(t, hooks{})
	ask[raft.AppendEntriesResponse](follower, appendFrom2(1, 1, 1, &raft.Log{Index: 2, Term: 1}))
	if calls := follower.takeCalls(); !slices.Contains(calls, "stored") {
		t.Errorf("a follower answered after %q", calls)
	}
	leader := prepareBare(t, hooks{})
	leader.append = func(req *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse) error {
		if len(req.Entries) > 0 {
			leader.note("sent")
		}
		return nil
	}
	leader.start()
	leader.lead()
	synctest.Wait()
	leader.takeCalls()
	leader.must(leader.Apply([]byte("x"), 0).Error())
	if calls := leader.takeCalls(); calls[0] != "stored" || calls[1] != "sent" || !slices.Contains(calls, "applied") {
		t.Errorf("the leader's calls are %q", calls)
	}
}

func testAnswersInOrder(t *testing.T) {
	b := newBare(t, hooks{})
	slow := b.send(appendFrom2(1, 1, 1, &raft.Log{Index: 2, Term: 1}), nil)
	ask[raft.AppendEntriesResponse](b, appendFrom2(1, 0, 0))
	if len(slow) == 0 {
		t.Error("a heartbeat was answered before the request ahead of it")
	}
}

func testKeysOfTermAndVote(t *testing.T) {
	b := newBare(t, hooks{})
	b.takeCalls()
	vote := ask[raft.RequestVoteResponse](b, &raft.RequestVoteRequest{RPCHeader: from(2), Term: 2, LastLogIndex: 1, LastLogTerm: 1})
	want := []string{"set " + KeyTerm, "set LastVoteTerm", "set LastVoteCand"}
	if calls := b.takeCalls(); !vote.Granted || !slices.Equal(calls, want) {
		t.Errorf("granted is %v after %q, want true after %q", vote.Granted, calls, want)
	}
}

func testShortenedRequests(t *testing.T) {
	for _, pipelined := range []bool{false, true} {
		var sent sync.Map
		var shortened atomic.Bool
		shorten := func(req *raft.AppendEntriesRequest) {
			if len(req.Entries) > 1 {
				shortened.Store(true)
				req.Entries = req.Entries[:1]
			}
			for _, e := range req.Entries {
				sent.Store(e.Index, true)
			}
		}
		h := hooks{append: func(req *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse) error { shorten(req); return nil }}
		if pipelined {
			h.pipeline = pipelineOf(func(p *scriptedPipeline, f scriptedFuture) { shorten(f.req); p.done <- f })
		}
		b := newBare(t, h)
		b.lead()
		var futures []raft.ApplyFuture
		for range 10 {
			futures = append(futures, b.Apply([]byte("x"), 0))
		}
		for _, f := range futures {
			b.must(f.Error())
			if _, ok := sent.Load(f.Index()); !ok {
				t.Errorf("pipelined %v: entry %d is committed, but was never sent", pipelined, f.Index())
			}
		}
		if !shortened.Load() {
			t.Errorf("pipelined %v: no request was shortened", pipelined)
		}
	}
}

func testFuturesCountByResponse(t *testing.T) {
	var paused, refusing atomic.Bool
	resume := make(chan struct{})
	b := newBare(t, hooks{
		append: func(*raft.AppendEntriesRequest, *raft.AppendEntriesResponse) error {
			if paused.Load() {
				return backend.ErrUnreachable
			}
			return nil
		},
		pipeline: pipelineOf(func(p *scriptedPipeline, f scriptedFuture) {
			f.resp.Success = !refusing.Load()
			for p.done <- f; paused.Load() && f.resp.Success; p.done <- f {
				select {
				case <-resume:
					return
				case <-time.After(testHeartbeat / 5):
				}
			}
		}),
	})
	b.lead()
	time.Sleep(testHeartbeat)
	term := b.CurrentTerm()
	paused.Store(true)
	time.Sleep(10 * testHeartbeat)
	if b.State() != raft.Leader || b.CurrentTerm() != term {
		t.Error("a future that is delivered again does not count as a contact")
	}
	refusing.Store(true)
	close(resume)
	if err := b.Apply([]byte("x"), 0).Error(); !errors.Is(err, raft.ErrLeadershipLost) {
		t.Errorf("an entry whose futures have no error and no success: %v", err)
	}
}

func testHeartbeatsKeepTheLeader(t *testing.T) {
	b := newBare(t, hooks{append: func(a *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse) error {
		if len(a.Addr) > 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 && len(a.Entries) == 0 && a.LeaderCommitIndex == 0 {
			return nil
		}
		return backend.ErrUnreachable
	}})
	time.Sleep(20 * testHeartbeat)
	if b.State() != raft.Leader || b.CurrentTerm() != 2 || b.CommitIndex() != 0 {
		t.Errorf("%v in term %d with commit index %d, want a leader in term 2 that commits nothing", b.State(), b.CurrentTerm(), b.CommitIndex())
	}
}

func testInjectedTimeoutNow(t *testing.T) {
	var overridesLeader atomic.Bool
	b := newBare(t, hooks{vote: func(req *raft.RequestVoteRequest, _ *raft.RequestVoteResponse) {
		overridesLeader.Store(req.LeadershipTransfer)
	}})
	ask[raft.TimeoutNowResponse](b, &raft.TimeoutNowRequest{RPCHeader: from(1)})
	synctest.Wait()
	if calls := b.takeCalls(); b.State() != raft.Leader || slices.Contains(calls, "pre-vote") || !overridesLeader.Load() {
		t.Errorf("%v after %q; the votes override a known leader: %v", b.State(), calls, overridesLeader.Load())
	}
}

func testNewerTermEndsCandidacy(t *testing.T) {
	b := newBare(t, hooks{vote: func(req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) {
		*resp = raft.RequestVoteResponse{Term: req.Term + 1}
	}})
	ask[raft.TimeoutNowResponse](b, &raft.TimeoutNowRequest{RPCHeader: from(1)})
	synctest.Wait()
	if b.State() != raft.Follower || b.CurrentTerm() != 3 {
		t.Errorf("%v in term %d, want a follower in term 3", b.State(), b.CurrentTerm())
	}
}

func testAdoptedTerm(t *testing.T) {
	b := newBare(t, hooks{})
	b.lead()
	vote := ask[raft.RequestVoteResponse](b, &raft.RequestVoteRequest{RPCHeader: from(1), Term: 1000, LeadershipTransfer: true})
	if vote.Granted || b.State() != raft.Follower || b.CurrentTerm() != 1000 {
		t.Errorf("granted is %v; %v in term %d, want a follower in term 1000", vote.Granted, b.State(), b.CurrentTerm())
	}
}

func testPlaceholderIsCompared(t *testing.T) {
	b := newBare(t, hooks{getLog: func(index uint64, entry *raft.Log) (bool, error) {
		if index == 2 {
			*entry = raftnet.Placeholder(2, 1)
		}
		return index == 2, nil
	}})
	ask[raft.AppendEntriesResponse](b, appendFrom2(1, 1, 1, &raft.Log{Index: 2, Term: 1}, &raft.Log{Index: 3, Term: 1}))
	if ask[raft.AppendEntriesResponse](b, appendFrom2(2, 2, 2, &raft.Log{Index: 3, Term: 2})).Success {
		t.Error("entries were accepted behind a placeholder of another term")
	}
	if !ask[raft.AppendEntriesResponse](b, appendFrom2(2, 2, 1, &raft.Log{Index: 3, Term: 2})).Success {
		t.Error("entries were refused behind a placeholder of the right term")
	}
}

func testSnapshotAfterRefusedRequest(t *testing.T) {
	var compacted atomic.Uint64
	var refusing atomic.Bool
	b := newBare(t, hooks{
		append: func(req *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse) error {
			if refusing.Load() && len(req.Entries) > 0 {
				compacted.Store(req.Entries[0].Index)
				return raft.ErrLogNotFound
			}
			return nil
		},
		getLog: func(index uint64, _ *raft.Log) (bool, error) {
			return compacted.CompareAndSwap(index, 0), raft.ErrLogNotFound
		},
	})
	b.lead()
	b.must(b.Raft.Snapshot().Error())
	refusing.Store(true)
	b.Apply([]byte("x"), 0)
	for range 100 {
		time.Sleep(testHeartbeat / 10)
		if slices.Contains(b.takeCalls(), "snapshot sent") {
			return
		}
	}
	t.Error("no raft snapshot was sent")
}

func testObserverComesFirst(t *testing.T) {
	b := newBare(t, hooks{})
	b.lead()
	b.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if o.Data == raft.Follower {
			b.note("observed")
		}
		return false
	}))
	b.takeCalls()
	ask[raft.AppendEntriesResponse](b, appendFrom2(9, 0, 0))
	if calls := strings.Join(b.takeCalls(), ", "); calls != "observed, set "+KeyTerm {
		t.Errorf("the calls are: %s", calls)
	}
}

func testPanicAtStart(t *testing.T) {
	b := prepareBare(t, hooks{getLog: func(index uint64, _ *raft.Log) (bool, error) { return index == 1, backend.ErrChecksum }})
	b.must(b.InmemStore.StoreLog(&raft.Log{Index: 2, Term: 1}))
	answer := b.send(appendFrom2(1, 0, 0), nil)
	var failed error
	func() {
		defer func() { failed, _ = recover().(error) }()
		b.start()
	}()
	time.Sleep(3 * testHeartbeat)
	if failed == nil || len(answer) > 0 || slices.Contains(b.takeCalls(), "pre-vote") {
		t.Errorf("raft runs, or has not panicked: %v", failed)
	}
}

// Observers are called on several goroutines, so an older observation may arrive last.
func TestLeaderIsKnownThoughAnOlderChangeIsHeardOfLast(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		b := newBare(t, hooks{})
		b.lead()
		var known leader
		known.Observe(&raft.Observation{Raft: b.Raft, Data: raft.LeaderObservation{}})
		if leader, term := known.known(); leader != 1 || term != b.CurrentTerm() {
			t.Errorf("member 1 leads in term %d, known is %v in term %d", b.CurrentTerm(), leader, term)
		}
	})
}
