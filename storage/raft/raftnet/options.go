package raftnet

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"log/slog"
	"net"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// Options of a Net. Zero durations stand for the defaults.
type Options struct {
	Self backend.ServerID
	// Cluster is the name of the cluster. Chunkservers of different clusters refuse each other.
	Cluster string
	// Listener accepts the links of the other chunkservers. Net closes it.
	Listener net.Listener
	// Dial connects to the listener of a peer. Default TCP. If the connection is refused, the error
	// must wrap syscall.ECONNREFUSED, which proves that the process is gone.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// UUID returns the identity that a peer must prove, for backend.CheckChunkserver. By default it need prove none.
	UUID func(peer backend.ServerID) string
	// TimeScale stretches the default times, and 0 stands for 1. Peers may differ in it, if their times are in proportion.
	TimeScale int
	// Ping is the time between two pings to a peer. Default 30 ms.
	Ping time.Duration
	// Rest, unless 0, replaces Ping while no group that is led here is read or changed. Leases expire then. It must be
	// well below Suspect. It also lets groups pause: see Group.Resume.
	Rest time.Duration
	// Lease is how long the answer to a ping lets a leader read locally, from when the ping was
	// sent. Default 150 ms. Promise is how long the follower then holds back votes, from when the
	// ping arrived. It must be longer, because clocks may run at different rates. Default 220 ms.
	Lease, Promise time.Duration
	// Suspect is how long a leader's chunkserver may be silent before its followers campaign. It is
	// up to three times as long for one that was silent and came back within the last minute. It
	// must be longer than Promise. Default 350 ms.
	Suspect time.Duration
	// Twin is called whenever a peer refuses a link because it has links to another process with the
	// same id, such as one that runs on a copy of the data directory. It must not block.
	Twin   func(peer backend.ServerID)
	Logger *slog.Logger
}

func (o *Options) scale() timing.Scale { return timing.Scale(o.TimeScale).Valid() }

func (o *Options) setDefaults() error {
	t := o.scale().Copyset()
	o.Ping, o.Lease, o.Promise, o.Suspect = cmp.Or(o.Ping, t.Ping), cmp.Or(o.Lease, t.Lease), cmp.Or(o.Promise, t.Promise), cmp.Or(o.Suspect, t.Suspect)
	switch {
	case o.Self == 0:
		return fmt.Errorf("%w: raft links of chunkserver 0: ids start at 1", backend.ErrInvalid)
	case o.Listener == nil:
		return fmt.Errorf("%w: raft links without a listener", backend.ErrInvalid)
	case o.Ping <= 0 || o.Lease < 2*o.Ping:
		return fmt.Errorf("%w: lease of %v with pings every %v: make it two pings at least", backend.ErrInvalid, o.Lease, o.Ping)
	case o.Promise < o.Lease+o.Lease/10:
		return fmt.Errorf("%w: promise of %v for a lease of %v: make it a tenth longer at least, for clocks that run apart", backend.ErrInvalid, o.Promise, o.Lease)
	case o.Suspect <= o.Promise:
		return fmt.Errorf("%w: suspecting after %v with promises of %v: make it longer", backend.ErrInvalid, o.Suspect, o.Promise)
	}
	if o.UUID == nil {
		o.UUID = func(backend.ServerID) string { return "" }
	}
	if o.Twin == nil {
		o.Twin = func(backend.ServerID) {}
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.Dial == nil {
		var d net.Dialer
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return d.DialContext(ctx, "tcp", address)
		}
	}
	return nil
}

// clusterHash returns the hash of the cluster's name for the handshake.
func clusterHash(name string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(name))
	return h.Sum64()
}

// newIncarnation returns a random number for this start of the process.
func newIncarnation() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint64(b[:]) | 1 // 0 stands for none
}

// Limits. Bytes are of message bodies unless said otherwise.
const (
	// maxPeers bounds the peers that others can make a Net remember. An MDS registers as many chunkservers.
	maxPeers = 4096
	// maxControlBody is the largest control message: a ping of maxPingEntries.
	maxControlBody = pingHeadBytes + maxPingEntries*pingEntryBytes
	maxPingEntries = 1 << 15
	// maxSnapshot bounds a raft snapshot, whose file has its size in 32 bits: metadata, not chunks.
	// MaxSnapshotBytes is the most that a peer of release 2 takes.
	maxSnapshot      int64 = 1<<32 - 1
	MaxSnapshotBytes       = 256 << 20
	// maxSnapshotBody is the most that one message holds, maxSnapshotPart the size of a part.
	maxSnapshotBody = 8 << 20
	maxSnapshotPart = 1 << 20
	// maxAppendBody bounds an AppendEntries message. Entries beyond softAppendBody go into the next
	// one.
	maxAppendBody  = 64 << 20
	softAppendBody = 40 << 20
	maxLogEntries  = 4096
	maxConfigBytes = 1 << 20
	maxErrorBytes  = 512
	// pipelineDepth is how many AppendEntries of a pipeline may be in flight.
	pipelineDepth = 64
	// inboxCount and inboxBytes bound the requests that wait for one group's raft.
	inboxCount = 192
	inboxBytes = 96 << 20
	// maxHeldVotes bounds the votes that a group holds back. Each candidate has one at a time.
	maxHeldVotes = 16
	// Senders of bulk data wait while the queue of a link is longer than queueBytes. The link is
	// closed if it is longer than queueMax, because then the peer reads nothing.
	queueBytes      = 16 << 20
	queueMax        = 192 << 20
	controlQueueMax = 4 << 20
)

// Times that need no tuning.
const (
	// twinSilence is how long after its last message a connected peer still counts as alive when another process
	// connects under its id. A busy machine may be silent for a second, and one that has lost power needs longer than
	// this to start again.
	twinSilence = 3 * time.Second
	// voteTimeout bounds the round trip of a vote, which waits for the voter's disk, and of a
	// pre-vote, which may wait behind a vote. If the voter is silent, its link breaks earlier.
	voteTimeout = 30 * time.Second
	// appendTimeout bounds the round trip of an AppendEntries outside a pipeline, and the wait for
	// a link before it. It is long because raft backs off for up to 10 s after failures, while the
	// wait ends as soon as the link is up.
	appendTimeout = 10 * time.Second
	// snapshotTimeout bounds InstallSnapshot, during which the receiver also pulls the chunks.
	snapshotTimeout = 30 * time.Minute
	// wrongServerPause is the time between two dials when another server answers at a peer's address. It is long,
	// because a cluster may have lost many servers whose addresses were reused. A new address, or a link from the peer,
	// ends the pause.
	wrongServerPause = 5 * time.Second
	writeTimeout     = 10 * time.Second
	// idleTimeout closes an inbound control link on which no pings arrive.
	idleTimeout = 10 * time.Second
	// heartbeatEvery is the time between two heartbeats that the local raft gets.
	heartbeatEvery = 100 * time.Millisecond
)
