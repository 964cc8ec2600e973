package raftnet

import (
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Gate says what is durable, so that no message promises more. *raftlog.Group implements it.
type Gate interface {
	// Durable returns the index up to which the group's log is on stable storage.
	Durable() uint64
	// AfterDurable calls fn once everything that was appended so far is on stable storage.
	AfterDurable(fn func())
	// SyncTime returns how long a sync takes at present.
	SyncTime() time.Duration
}

// Group is the raft.Transport of one copyset. The id and the address of a server are both its
// decimal ServerID; the Net has the real addresses.
type Group struct {
	net  *Net
	id   backend.CopysetID
	gate Gate
	// self is what EncodePeer returns for this chunkserver.
	self []byte
	// closed ends all waits. done is closed when respond has ended.
	closed    chan struct{}
	closeOnce sync.Once
	done      chan struct{}
	onClaim   atomic.Pointer[func(backend.ServerID)]
	// onInstalled is the function from OnInstalled.
	onInstalled atomic.Pointer[func(resume func())]
	// retired is closed when the present raft has installed a raft snapshot, which ends the waits of its calls.
	retired atomic.Pointer[chan struct{}]
	// required is the position from RequireLog.
	required atomic.Pointer[backend.LogPosition]
	// lease is when the lease ends, 0 for none.
	lease atomic.Int64
	inbox inbox

	// mu guards the fields below. While it is held, only the locks of inbox, scheduler, links and
	// raft's configuration may be taken.
	mu       sync.Mutex
	isClosed bool
	voters   []backend.ServerID
	voting   bool // this chunkserver is among voters
	// term is the highest one that the local raft is known to have seen.
	term uint64
	// changed wakes when the lease or a promise changes.
	changed       waits.Broadcast
	leading       leading
	confirmations confirmations
	follows       following
	votes         votes
	campaignState campaign
	// turn starts at 1, and grows with each turn of this replica in a campaign and with the end of each campaign.
	// turned wakes when it grows.
	turn   uint64
	turned waits.Broadcast
	// onElectionTimeout gets electionTimeout when it changes: see OnElectionTimeout.
	onElectionTimeout func(time.Duration)
	electionTimeout   time.Duration
	members           []*member
}

var (
	_ raft.Transport   = (*Group)(nil)
	_ raft.WithPreVote = (*Group)(nil)
	_ raft.WithClose   = (*Group)(nil)
)

// member is what one group knows of a peer. Group.mu guards it.
type member struct {
	id backend.ServerID
	// acked is until when the peer's newest promise to the present leadership covers a lease, or 0.
	acked instant
	// promisedAt is the number of the newest ping that the peer has answered with a promise to the present leadership.
	promisedAt uint64
	// askedAt is when the last ping asked for a promise. urgent says that the next ping must contain this group.
	askedAt instant
	urgent  bool
	// released is the number of the first ping that ended the promise. freed says that the peer has answered it.
	released uint64
	freed    bool
	// supports is the last term in which the peer has voted for this replica or followed it. It is
	// 0 if the peer has denied that since, or is silent.
	supports uint64
	// waiters are heartbeats of the local raft that wait for the answer to the next ping.
	waiters []*pendingHeartbeat
	// preVote is the last pre-vote that the local raft has asked of the peer.
	preVote *preVote
	// repeats counts raft's consecutive requests that had nothing new. pause is set while the replication to the peer
	// is paused.
	repeats int
	pause   *pause
}

func newGroup(n *Net, id backend.CopysetID, gate Gate) *Group {
	g := &Group{
		net: n, id: id, gate: gate, self: []byte(PeerAddress(n.opts.Self)),
		closed: make(chan struct{}), done: make(chan struct{}),
		turn: 1, onElectionTimeout: func(time.Duration) {},
	}
	g.inbox.init()
	g.retired.Store(new(make(chan struct{})))
	// An earlier Group of this copyset, or one before a restart, may have made a promise.
	g.votes.startup = n.now().add(n.opts.Promise)
	return g
}

// PeerID returns the id of a chunkserver in raft's form.
func PeerID(id backend.ServerID) raft.ServerID { return raft.ServerID(PeerAddress(id)) }

// PeerAddress returns the address of a chunkserver in raft's form, which has the same text.
func PeerAddress(id backend.ServerID) raft.ServerAddress {
	return raft.ServerAddress(strconv.FormatUint(uint64(id), 10))
}

// ParsePeer reverses PeerID and PeerAddress. It returns 0 if s is not valid.
func ParsePeer[T ~string](s T) backend.ServerID {
	id, err := strconv.ParseUint(string(s), 10, 32)
	if err != nil {
		return 0
	}
	return backend.ServerID(id)
}

// Configure sets the voters, from the newest configuration in raft's log, committed or not. Call it
// for every change. On the leader, call it before the next change is proposed: see the package
// comment.
func (g *Group) Configure(voters []backend.ServerID) {
	defer g.confirm()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.voters = slices.Clone(voters)
	g.voting = slices.Contains(voters, g.net.opts.Self)
	g.leading.alone = false
	g.computeLeaseLocked()
}

// memberLocked returns the group's view of a peer.
func (g *Group) memberLocked(id backend.ServerID) *member {
	for _, m := range g.members {
		if m.id == id {
			return m
		}
	}
	m := &member{id: id}
	g.members = append(g.members, m)
	return m
}

// observeLocked records a term that the local raft has seen.
func (g *Group) observeLocked(term uint64) {
	if term <= g.term {
		return
	}
	g.term = term
	if g.leading.on && term > g.leading.term {
		g.dropLeaseLocked() // raft is about to step down
	}
}

// shut closes the group: it ends all waits and the lease, and answers all requests with an error.
func (g *Group) shut() {
	g.closeOnce.Do(func() {
		g.mu.Lock()
		g.isClosed = true
		g.leading.on = false
		g.dropLeaseLocked()
		held := g.votes.held
		g.votes.held = nil
		for _, m := range g.members {
			for _, w := range m.waiters {
				w.done <- raft.ErrTransportShutdown
			}
			m.waiters = nil
		}
		close(g.closed)
		g.mu.Unlock()
		for _, in := range held {
			in.refuse(errGroupClosed)
		}
		g.confirm()
	})
}

// Close implements raft.WithClose. It removes the group from the Net.
func (g *Group) Close() error {
	g.net.removeGroup(g)
	g.shut()
	<-g.done
	return nil
}

// Consumer implements raft.Transport.
func (g *Group) Consumer() <-chan raft.RPC { return g.inbox.toRaft }

// LocalAddr implements raft.Transport.
func (g *Group) LocalAddr() raft.ServerAddress { return PeerAddress(g.net.opts.Self) }

// EncodePeer implements raft.Transport.
func (g *Group) EncodePeer(_ raft.ServerID, addr raft.ServerAddress) []byte {
	if string(addr) == string(g.self) {
		return g.self // for every AppendEntries
	}
	return []byte(addr)
}

// DecodePeer implements raft.Transport.
func (g *Group) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

// SetHeartbeatHandler implements raft.Transport. The handler is not used, which the interface allows: it runs
// beside raft's main goroutine without a lock, and can store an older term over a newer one. Heartbeats go
// through Consumer like all other requests.
func (g *Group) SetHeartbeatHandler(func(raft.RPC)) {}

// OnInstalled sets the function that is called when raft has installed a raft snapshot. Until resume is called, raft
// gets no further request and its own calls fail at once, so that it can shut down. fn must not block.
func (g *Group) OnInstalled(fn func(resume func())) { g.onInstalled.Store(&fn) }
