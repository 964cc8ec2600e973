package raftnode

import (
	"errors"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

const testHeartbeat = 500 * time.Millisecond

// bare is the library alone, as member 1 of three. The test plays the other two, which grant every vote and
// store every entry unless a hook says otherwise.
type bare struct {
	*raft.Raft
	*raft.InmemTransport
	*raft.InmemStore
	t         *testing.T
	requests  chan raft.RPC
	snapshots *raft.InmemSnapshotStore

	mu sync.Mutex
	// calls has raft's calls of the stores, the state machine and the transport, in order.
	calls []string
	hooks
}

type hooks struct {
	append   func(*raft.AppendEntriesRequest, *raft.AppendEntriesResponse) error
	vote     func(*raft.RequestVoteRequest, *raft.RequestVoteResponse)
	pipeline func() raft.AppendPipeline
	getLog   func(uint64, *raft.Log) (handled bool, err error)
}

func newBare(t *testing.T, h hooks) *bare {
	b := prepareBare(t, h)
	b.start()
	return b
}

func prepareBare(t *testing.T, h hooks) *bare {
	b := &bare{t: t, hooks: h, InmemStore: raft.NewInmemStore(), requests: make(chan raft.RPC, 16), snapshots: raft.NewInmemSnapshotStore()}
	_, b.InmemTransport = raft.NewInmemTransport(raftnet.PeerAddress(1))
	var first raft.Configuration
	for id := range backend.ServerID(3) {
		first.Servers = append(first.Servers, raft.Server{ID: raftnet.PeerID(id + 1), Address: raftnet.PeerAddress(id + 1)})
	}
	b.must(raft.BootstrapCluster(b.config(), b.InmemStore, b.InmemStore, b.snapshots, b.InmemTransport, first))
	return b
}

func (b *bare) config() *raft.Config { return Config(1, testHeartbeat, slog.New(slog.DiscardHandler)) }

func (b *bare) start() {
	rf, err := raft.NewRaft(b.config(), bareMachine{b: b}, bareStore{b.InmemStore, b}, bareStore{b.InmemStore, b}, b.snapshots, bareLinks{b.InmemTransport, b})
	b.must(err)
	b.Raft = rf
	b.t.Cleanup(func() { b.must(rf.Shutdown().Error()) })
}

func (b *bare) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *bare) note(call string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.calls = append(b.calls, call)
}

// takeCalls returns the calls since the last time.
func (b *bare) takeCalls() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	calls := b.calls
	b.calls = nil
	return calls
}

// send queues a request. ask also waits for the answer.
func (b *bare) send(request any, body io.Reader) <-chan raft.RPCResponse {
	answer := make(chan raft.RPCResponse, 1)
	b.requests <- raft.RPC{Command: request, Reader: body, RespChan: answer}
	return answer
}

func ask[T any](b *bare, request any) *T {
	b.t.Helper()
	answer := <-b.send(request, nil)
	b.must(answer.Error)
	return answer.Response.(*T)
}

// lead waits until raft has elected itself and committed its first entry.
func (b *bare) lead() {
	b.t.Helper()
	time.Sleep(3 * testHeartbeat)
	b.must(b.Barrier(0).Error())
}

func from(id backend.ServerID) raft.RPCHeader {
	name := []byte(raftnet.PeerAddress(id))
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: name, Addr: name}
}

type bareStore struct {
	*raft.InmemStore
	b *bare
}

func (s bareStore) Set(key, value []byte) error {
	s.b.note("set " + string(key))
	return s.InmemStore.Set(key, value)
}

func (s bareStore) SetUint64(key []byte, value uint64) error {
	s.b.note("set " + string(key))
	return s.InmemStore.SetUint64(key, value)
}

// GetUint64 reports a missing key as package raftlog does.
func (s bareStore) GetUint64(key []byte) (uint64, error) {
	if n, _ := s.InmemStore.GetUint64(key); n != 0 {
		return n, nil
	}
	return 0, errors.New("not found")
}

func (s bareStore) StoreLogs(entries []*raft.Log) error {
	time.Sleep(time.Millisecond)
	defer s.b.note("stored")
	return s.InmemStore.StoreLogs(entries)
}

func (s bareStore) GetLog(index uint64, entry *raft.Log) error {
	if s.b.getLog != nil {
		if handled, err := s.b.getLog(index, entry); handled {
			return err
		}
	}
	return s.InmemStore.GetLog(index, entry)
}

func (bareStore) IsMonotonic() bool { return true }

type bareMachine struct{ b *bare }

func (m bareMachine) Apply(*raft.Log) any                 { m.b.note("applied"); return nil }
func (m bareMachine) Snapshot() (raft.FSMSnapshot, error) { return m, nil }
func (bareMachine) Restore(io.ReadCloser) error           { return nil }
func (bareMachine) Persist(raft.SnapshotSink) error       { return nil }
func (bareMachine) Release()                              {}

type bareLinks struct {
	*raft.InmemTransport
	b *bare
}

func (l bareLinks) Consumer() <-chan raft.RPC { return l.b.requests }

func (l bareLinks) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	*resp = raft.AppendEntriesResponse{Term: req.Term, Success: true}
	if l.b.append != nil {
		return l.b.append(req, resp)
	}
	return nil
}

func (l bareLinks) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	if l.b.pipeline == nil {
		return nil, raft.ErrPipelineReplicationNotSupported
	}
	return l.b.pipeline(), nil
}

func (l bareLinks) RequestPreVote(_ raft.ServerID, _ raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	l.b.note("pre-vote")
	*resp = raft.RequestPreVoteResponse{Term: req.Term, Granted: true}
	return nil
}

func (l bareLinks) RequestVote(_ raft.ServerID, _ raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	*resp = raft.RequestVoteResponse{Term: req.Term, Granted: true}
	if l.b.vote != nil {
		l.b.vote(req, resp)
	}
	return nil
}

func (l bareLinks) InstallSnapshot(_ raft.ServerID, _ raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, _ io.Reader) error {
	l.b.note("snapshot sent")
	*resp = raft.InstallSnapshotResponse{Term: req.Term, Success: true}
	return nil
}

// scriptedPipeline gives each request to answer, which may deliver futures at any time.
type scriptedPipeline struct {
	answer func(*scriptedPipeline, scriptedFuture)
	done   chan raft.AppendFuture
}

func pipelineOf(answer func(*scriptedPipeline, scriptedFuture)) func() raft.AppendPipeline {
	return func() raft.AppendPipeline {
		return &scriptedPipeline{answer: answer, done: make(chan raft.AppendFuture, 1024)}
	}
}

func (p *scriptedPipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	*resp = raft.AppendEntriesResponse{Term: req.Term, Success: true}
	f := scriptedFuture{req, resp}
	p.answer(p, f)
	return f, nil
}

func (p *scriptedPipeline) Consumer() <-chan raft.AppendFuture { return p.done }
func (p *scriptedPipeline) Close() error                       { return nil }

type scriptedFuture struct {
	req  *raft.AppendEntriesRequest
	resp *raft.AppendEntriesResponse
}

func (scriptedFuture) Error() error                            { return nil }
func (scriptedFuture) Start() time.Time                        { return time.Now() }
func (f scriptedFuture) Request() *raft.AppendEntriesRequest   { return f.req }
func (f scriptedFuture) Response() *raft.AppendEntriesResponse { return f.resp }
