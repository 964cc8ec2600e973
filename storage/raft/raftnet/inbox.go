package raftnet

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
)

// inbox has the requests for a group's raft. Raft answers each request before it takes the next
// one, so one goroutine, Group.respond, waits for the answers in order.
type inbox struct {
	toRaft chan raft.RPC
	// pending has the requests in toRaft, and the one that raft is working on, in order.
	pending chan *inbound
	bytes   atomic.Int64
	// mu keeps both channels in the same order. closed says that respond has ended, so that requests are refused.
	mu     sync.Mutex
	closed bool
	// installing says that raft has an InstallSnapshot. Later requests wait in deferred until resume is called.
	installing bool
	deferred   []*inbound

	// answersMu guards answers, which wait for the disk, in order.
	answersMu sync.Mutex
	answers   []*inbound
}

func (b *inbox) init() {
	b.toRaft = make(chan raft.RPC, inboxCount)
	b.pending = make(chan *inbound, 2*inboxCount)
}

// inbound is a request for a group's raft.
type inbound struct {
	net   *Net
	group *Group
	// link is where the answer goes. It is nil for requests that were made here.
	link *link
	kind uint8
	id   uint64
	term uint64
	size int64
	rpc  raft.RPC
	resp chan raft.RPCResponse
	// since is when a RequestVote arrived.
	since instant
	// ready says that the answer may be sent. Guarded by inbox.answersMu. The gate calls onDurable.
	ready     bool
	answer    [32]byte
	length    int
	onDurable func()
}

// typeHeartbeat is the type of a heartbeat that was made from a ping. Its answer is a pong.
const typeHeartbeat = 0

var (
	errGroupClosed = errors.New("the replica is closed")
	errLogFull     = fmt.Errorf("%w: the raft log takes no more entries", backend.ErrNoSpace)
	errInboxFull   = fmt.Errorf("%w: raft does not take its messages", backend.ErrOverload)
)

func (n *Net) newInbound(g *Group, l *link, kind uint8, id uint64) *inbound {
	in, _ := n.inbounds.Get().(*inbound)
	if in == nil {
		in = &inbound{net: n, resp: make(chan raft.RPCResponse, 1)}
	}
	in.group, in.link, in.kind, in.id = g, l, kind, id
	in.rpc.RespChan = in.resp
	if in.onDurable == nil {
		in.onDurable = func() { in.group.answerReady(in) }
	}
	return in
}

// free returns in to the pool. Nothing may refer to it any more, so a request that raft may still
// answer is not freed.
func (in *inbound) free() {
	in.group, in.link, in.rpc, in.ready = nil, nil, raft.RPC{}, false
	in.net.inbounds.Put(in)
}

// put queues a request for raft. It does not wait.
func (b *inbox) put(in *inbound) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return errGroupClosed
	}
	if len(b.pending) == cap(b.pending) || len(b.toRaft)+len(b.deferred) == cap(b.toRaft) || in.size > 0 && b.bytes.Load()+in.size > inboxBytes {
		return errInboxFull
	}
	b.bytes.Add(in.size)
	b.pending <- in
	b.passLocked(in)
	return nil
}

func (b *inbox) passLocked(in *inbound) {
	if b.installing {
		b.deferred = append(b.deferred, in)
		return
	}
	b.installing = in.kind == typeSnapshot
	b.toRaft <- in.rpc
}

// resume gives raft the requests that arrived behind an InstallSnapshot.
func (b *inbox) resume() {
	b.mu.Lock()
	defer b.mu.Unlock()
	waiting := b.deferred
	b.installing, b.deferred = false, nil
	for _, in := range waiting {
		b.passLocked(in)
	}
}

// installEnded handles raft's answer to an InstallSnapshot.
func (g *Group) installEnded(r raft.RPCResponse) {
	answer, _ := r.Response.(*raft.InstallSnapshotResponse)
	if fn := g.onInstalled.Load(); fn != nil && answer != nil && answer.Success {
		close(*g.retired.Load())
		(*fn)(func() {
			g.retired.Store(new(make(chan struct{})))
			g.inbox.resume()
		})
		return
	}
	g.inbox.resume()
}

// request gives the request of a peer to its group.
func (in *inboundLink) request(h head, body []byte) error {
	g := (*in.net.groups.Load())[h.copyset]
	r := in.net.newInbound(g, in.link, h.kind, h.id)
	var err error
	switch h.kind {
	case typeAppend:
		var a *raft.AppendEntriesRequest
		in.link.unanswered.Add(1)
		if a, err = decodeAppend(body, in.link.entries...); err == nil {
			a.RPCHeader = in.peer.header
			// Raft would commit up to the end of its own log, which this request may not have compared.
			a.LeaderCommitIndex = min(a.LeaderCommitIndex, a.PrevLogEntry+uint64(len(a.Entries)))
			r.term, r.size, r.rpc.Command = a.Term, int64(h.length), a
		}
	case typeSnapshot:
		var s *raft.InstallSnapshotRequest
		var data []byte
		if s, data, err = decodeSnapshot(body); err == nil {
			s.RPCHeader = in.peer.header
			s.Leader = s.Addr
			r.term, r.size, r.rpc.Command = s.Term, int64(len(body)), s
			r.rpc.Reader = in.joinParts(s, data)
		}
	case typeVote, typePreVote:
		var v *raft.RequestVoteRequest
		if v, err = decodeVote(body); err == nil {
			if givenUp(v) {
				r.refuse(errGivenUp)
				return nil
			}
			if g != nil && g.lacksRequiredLog(v.LastLogTerm, v.LastLogIndex) {
				r.refuse(errLogRequired)
				return nil
			}
			v.RPCHeader = in.peer.header
			if g != nil {
				g.admitNewcomer(in.peer.id, v)
			}
			r.term, r.rpc.Command = v.Term, v
			if h.kind == typePreVote {
				r.rpc.Command = &raft.RequestPreVoteRequest{RPCHeader: v.RPCHeader, Term: v.Term, LastLogIndex: v.LastLogIndex, LastLogTerm: v.LastLogTerm}
			}
		}
	case typeTimeoutNow:
		if len(body) != 0 {
			err = fmt.Errorf("%w: TimeoutNow with a body of %d bytes", errWire, len(body))
		}
		r.rpc.Command = &raft.TimeoutNowRequest{RPCHeader: in.peer.header}
	}
	switch {
	case err != nil:
		return err
	case g == nil:
		r.refuse(fmt.Errorf("%w: %v", backend.ErrNoCopyset, h.copyset))
	case h.kind == typeAppend && !g.hasRoom(r.size):
		r.refuse(errLogFull)
	case h.kind == typeVote:
		g.vote(r)
	case h.kind == typeTimeoutNow && g.claimed(r):
	case h.kind == typeTimeoutNow && g.hasOtherLeader(in.peer.id):
		r.refuse(errDeposed)
	default:
		g.deliver(r)
	}
	return nil
}

// smallAppend is the size up to which a full log still accepts a request. It is less than any write takes, and enough
// to begin a term, to change the members or to trim.
const smallAppend = 512

// hasRoom says whether the log can store so many bytes, in addition to the requests that wait in the inboxes of all
// groups.
func (g *Group) hasRoom(bytes int64) bool {
	log, ok := g.gate.(interface{ Room() (int64, bool) })
	if !ok || bytes <= smallAppend {
		return true
	}
	room, full := log.Room()
	if !full {
		return true
	}
	for _, other := range *g.net.groups.Load() {
		room -= other.inbox.bytes.Load()
	}
	return bytes <= room
}

// deliver queues a request for raft, or answers it with an error.
func (g *Group) deliver(in *inbound) {
	if err := g.inbox.put(in); err != nil {
		if in.kind == typeVote {
			g.voteAnswered(nil, false)
		}
		in.refuse(err)
	}
}

// refuse answers a request with an error, and frees it.
func (in *inbound) refuse(err error) {
	if in.link != nil {
		in.link.send(head{kind: in.kind + 1, id: in.id}, appendAnswerError(nil, err))
	}
	in.free()
}

// respond sends raft's answers until the group closes. Then it answers all other requests with an
// error.
func (g *Group) respond() {
	defer close(g.done)
	for {
		select {
		case in := <-g.inbox.pending:
			select {
			case r := <-in.resp:
				g.inbox.bytes.Add(-in.size)
				g.sendAnswer(in, r)
			case <-g.closed:
				g.orphan(in)
			}
		case <-g.closed:
			g.inbox.mu.Lock()
			defer g.inbox.mu.Unlock()
			g.inbox.closed = true
			for {
				select {
				case in := <-g.inbox.pending:
					g.orphan(in)
				default:
					return
				}
			}
		}
	}
}

// orphan answers a request that raft had not answered when the group closed. It does not free in,
// because raft may still use its channel.
func (g *Group) orphan(in *inbound) {
	if in.link != nil && in.kind != typeHeartbeat {
		in.link.send(head{kind: in.kind + 1, id: in.id}, appendAnswerError(nil, errGroupClosed))
	}
}

// sendAnswer sends one answer of raft.
func (g *Group) sendAnswer(in *inbound, r raft.RPCResponse) {
	if in.kind == typeSnapshot {
		defer g.installEnded(r)
	}
	if r.Error != nil && in.kind != typeHeartbeat {
		if in.kind == typeVote {
			g.voteAnswered(in, false)
		}
		in.refuse(r.Error)
		return
	}
	switch a := r.Response.(type) {
	case *raft.AppendEntriesResponse:
		if in.kind == typeHeartbeat {
			g.heartbeatAnswered(in, a)
			in.free()
			return
		}
		g.heardOf(in, a.Term)
		g.sendWhenDurable(in, appendAppendAnswer(in.answer[:0], a), a.Success)
	case *raft.InstallSnapshotResponse:
		g.heardOf(in, a.Term)
		g.sendWhenDurable(in, appendVoteAnswer(in.answer[:0], a.Term, a.Success), a.Success)
	case *raft.RequestVoteResponse:
		g.mu.Lock()
		g.observeLocked(a.Term)
		g.mu.Unlock()
		g.voteAnswered(in, a.Granted)
		in.send(appendVoteAnswer(in.answer[:0], a.Term, a.Granted))
	case *raft.RequestPreVoteResponse:
		in.send(appendVoteAnswer(in.answer[:0], a.Term, a.Granted))
	case *raft.TimeoutNowResponse:
		in.send(appendVoteAnswer(in.answer[:0], 0, true))
	default:
		if in.kind == typeHeartbeat {
			g.heartbeatAnswered(in, nil)
			in.free()
			return
		}
		in.refuse(fmt.Errorf("raft answered with %T", r.Response))
	}
}

// heardOf records whom raft follows, from its answer to a leader's request.
func (g *Group) heardOf(in *inbound, term uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if term <= in.term {
		g.acceptedLocked(in.link, in.term)
	} else {
		g.observeLocked(term)
	}
}

// send answers a request, and frees it.
func (in *inbound) send(body []byte) {
	if in.link != nil {
		in.link.send(head{kind: in.kind + 1, id: in.id}, body)
	}
	in.free()
}

// sendWhenDurable sends an answer once everything that it promises is durable. It keeps the order
// of raft's answers.
func (g *Group) sendWhenDurable(in *inbound, body []byte, promises bool) {
	in.length = len(body)
	b := &g.inbox
	b.answersMu.Lock()
	b.answers = append(b.answers, in)
	b.answersMu.Unlock()
	if promises && g.gate != nil {
		g.gate.AfterDurable(in.onDurable)
		return
	}
	g.answerReady(in)
}

// answerReady marks an answer as ready, and sends all ready answers up to the first that is not.
func (g *Group) answerReady(in *inbound) {
	b := &g.inbox
	b.answersMu.Lock()
	in.ready = true
	n := 0
	for n < len(b.answers) && b.answers[n].ready {
		a := b.answers[n]
		a.link.send(head{kind: a.kind + 1, id: a.id}, a.answer[:a.length])
		n++
	}
	for _, a := range b.answers[:n] {
		a.free()
	}
	b.answers = slices.Delete(b.answers, 0, n)
	b.answersMu.Unlock()
}
