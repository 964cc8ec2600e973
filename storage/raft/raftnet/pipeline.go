package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// pipeline has the AppendEntries in flight to one peer. When its link breaks, all of them fail at
// once, and raft sends requests one by one until it opens another pipeline.
//
// While nothing changes, raft repeats its last request several times a second, without entries. The
// pipeline answers such a request itself if the follower has answered the same before: with a
// hundred copysets, these requests are most of what an idle chunkserver does.
type pipeline struct {
	group *Group
	peer  *peer
	link  *link
	slots chan struct{}
	// done has room for many more futures than can be in flight, because a slot is free before raft
	// has taken the future.
	done   chan raft.AppendFuture
	closed chan struct{}

	// mu guards the fields below. flight has the futures in the order of sending.
	mu     sync.Mutex
	flight []*future
	err    error
	// acked is the last position that the follower has confirmed, lastLog the last index in that
	// answer.
	acked   position
	lastLog uint64
}

// position is the state of a follower after an append: its log matches the leader's up to index,
// and is committed up to commit.
type position struct{ term, index, indexTerm, commit uint64 }

func positionAfter(a *raft.AppendEntriesRequest, commit uint64) position {
	p := position{term: a.Term, index: a.PrevLogEntry, indexTerm: a.PrevLogTerm, commit: commit}
	if n := len(a.Entries); n > 0 {
		p.index, p.indexTerm = a.Entries[n-1].Index, a.Entries[n-1].Term
	}
	return p
}

// future is one AppendEntries in flight.
type future struct {
	pipeline *pipeline
	start    time.Time
	args     *raft.AppendEntriesRequest
	commit   uint64 // the commit index that is sent, see durableCommit
	call     call
	wait     sync.WaitGroup
	err      error
}

func (f *future) Error() error                          { f.wait.Wait(); return f.err }
func (f *future) Start() time.Time                      { return f.start }
func (f *future) Request() *raft.AppendEntriesRequest   { return f.args }
func (f *future) Response() *raft.AppendEntriesResponse { return f.call.append }

// AppendEntriesPipeline implements raft.Transport.
func (g *Group) AppendEntriesPipeline(id raft.ServerID, _ raft.ServerAddress) (raft.AppendPipeline, error) {
	peer, err := g.net.known(ParsePeer(id))
	if err != nil {
		return nil, err
	}
	l, err := g.dataLink(peer.id, 0)
	if err != nil {
		return nil, err
	}
	p := &pipeline{
		group: g, peer: peer, link: l,
		slots: make(chan struct{}, pipelineDepth), done: make(chan raft.AppendFuture, 8*pipelineDepth),
		closed: make(chan struct{}),
	}
	if err := l.addPipeline(p); err != nil {
		return nil, err
	}
	return p, nil
}

// AppendEntries implements raft.AppendPipeline. It waits while too many are in flight, and during a pause.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if _, err := fitAppend(args, softAppendBody); err != nil {
		return nil, err
	}
	select {
	case p.slots <- struct{}{}:
	case <-p.closed:
		return nil, p.failure()
	case <-p.group.closed:
		return nil, raft.ErrTransportShutdown
	}
	if len(args.Entries) > 0 {
		p.group.net.activity.note()
	}
	f := &future{pipeline: p, start: time.Now(), args: args, commit: p.group.durableCommit(args.LeaderCommitIndex)}
	f.call = call{future: f, append: resp}
	f.wait.Add(1)
	p.mu.Lock()
	if p.err != nil {
		defer p.mu.Unlock()
		return nil, p.err
	}
	if p.answerKnownLocked(f) {
		*resp = raft.AppendEntriesResponse{RPCHeader: responseHeader, Term: args.Term, LastLog: p.lastLog, Success: true}
		p.finishLocked(f, nil)
		p.mu.Unlock()
		<-p.slots
		p.pauseAt(f)
		return f, nil
	}
	p.flight = append(p.flight, f)
	p.mu.Unlock()
	p.group.resume(p.peer.id)
	err := p.link.request(head{kind: typeAppend, copyset: p.group.id}, &f.call, true, func(m *message) { putAppend(m, args, f.commit) })
	if err != nil {
		p.fail(err)
		return nil, err
	}
	return f, nil
}

// answerKnownLocked says whether the follower has answered the same request before, and nothing was
// sent since. The follower must also be alive, because raft counts the answer as a contact.
func (p *pipeline) answerKnownLocked(f *future) bool {
	return len(f.args.Entries) == 0 && len(p.flight) == 0 && p.acked == positionAfter(f.args, f.commit) && p.peer.heardRecently()
}

func (p *pipeline) failure() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

// complete handles an answer. The peer answers the requests of a group in order.
func (p *pipeline) complete(f *future, resp raft.AppendEntriesResponse, err error) {
	p.mu.Lock()
	if p.err != nil || len(p.flight) == 0 || p.flight[0] != f {
		broken := p.err == nil
		p.mu.Unlock()
		if broken {
			p.fail(errWire)
		}
		return
	}
	*f.call.append = resp
	p.acked, p.lastLog = position{}, resp.LastLog
	if err == nil && resp.Success && resp.Term == f.args.Term {
		p.acked = positionAfter(f.args, f.commit)
	}
	p.flight[0] = nil
	p.flight = p.flight[1:]
	p.finishLocked(f, err)
	full := cap(p.done)-len(p.done) == 0
	p.mu.Unlock()
	<-p.slots
	if full {
		p.fail(errQueueFull)
	}
}

// finishLocked completes a future and gives it to raft.
func (p *pipeline) finishLocked(f *future, err error) {
	f.err = err
	f.wait.Done()
	p.deliver(f)
}

func (p *pipeline) deliver(f *future) {
	select {
	case p.done <- f:
	default:
	}
}

// fail ends the pipeline. It completes the futures in flight without success: raft looks at that,
// and not at the error.
func (p *pipeline) fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		return
	}
	p.err = err
	close(p.closed)
	if len(p.flight) == 0 {
		// Give raft a failed future, so that it notices now and not only when it has something to send.
		f := &future{pipeline: p, start: time.Now(), args: &raft.AppendEntriesRequest{}}
		f.call.append = &raft.AppendEntriesResponse{}
		f.wait.Add(1)
		p.finishLocked(f, err)
	}
	for _, f := range p.flight {
		p.finishLocked(f, err)
	}
	p.flight = nil
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.done }

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	p.link.removePipeline(p)
	p.fail(raft.ErrPipelineShutdown)
	return nil
}
