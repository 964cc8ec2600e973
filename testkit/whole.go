package testkit

import (
	"bytes"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

const (
	// wholeTimeout bounds waits that a passing test never sees the end of.
	wholeTimeout = time.Minute
	wholeBlock   = backend.ChecksumBlock
)

// WithBackend calls test with an empty backend, and closes that afterwards. It may do so in virtual time.
type WithBackend func(t *testing.T, test func(*testing.T, backend.Meta, backend.Chunks))

// wholeCase tests one rule that concerns Meta and Chunks together.
type wholeCase struct {
	name string
	run  func(*wholeTest)
}

// wholeTest is one such test. It stands in for package volume: on Replicas it finds leaders and numbers changes.
type wholeTest struct {
	*testing.T
	backend.Traits
	meta    backend.Meta
	chunks  backend.Chunks
	leaders leaders
	lastSeq map[backend.SessionID]uint64
}

func runWhole(t *testing.T, with WithBackend, has func(backend.Traits) bool, cases []wholeCase) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			with(t, func(t *testing.T, meta backend.Meta, chunks backend.Chunks) {
				w := &wholeTest{T: t, Traits: backend.TraitsOf(meta, chunks), meta: meta, chunks: chunks, lastSeq: make(map[backend.SessionID]uint64)}
				if !has(w.Traits) {
					t.Fatal("the backend lacks an interface that this suite needs")
				}
				if w.Replicas != nil {
					w.Replicas.Watch(&w.leaders)
					defer w.Replicas.Unwatch(&w.leaders)
				}
				c.run(w)
			})
		})
	}
}

func (t *wholeTest) is(what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("%s: %v, want %v", what, err, want)
	}
}

func errorOnly[T any](_ T, err error) error { return err }

// eventually repeats a step until it returns true.
func (t *wholeTest) eventually(what string, step func() bool) {
	t.Helper()
	poll.Wait{Limit: wholeTimeout, Every: 10 * time.Millisecond}.Until(t, what, step)
}

// view is the first chunk of an open volume or snapshot.
type view struct {
	backend.Lease
	chunk backend.ChunkRef
}

// create creates and opens a volume.
func (t *wholeTest) create(name string) view {
	t.Helper()
	mustCreate(t.T, t.meta, name, 2)
	return t.open(name)
}

func (t *wholeTest) open(name string) view {
	t.Helper()
	lease := mustOpen(t.T, t.meta, name, "test", backend.OpenExclusive)
	if lease.Volume.State == backend.VolumeSnapshot {
		return t.viewOf(lease)
	}
	v := view{lease, mustAllocate(t.T, t.meta, lease, 0).Chunks[0]}
	t.leader(v)
	return v
}

func (t *wholeTest) viewOf(lease backend.Lease) view {
	t.Helper()
	segment, err := t.meta.Segment(t.Context(), lease.Volume.ID, 0)
	t.is("first segment of "+lease.Volume.Name, err, nil)
	return view{lease, segment.Chunks[0]}
}

func (t *wholeTest) snapshot(name string) backend.VolumeInfo {
	t.Helper()
	made, err := t.Snapshots.CreateSnapshots(t.Context(), []string{name})
	t.is("create "+name, err, nil)
	return made[0]
}

// op returns an operation on one block. A write fills it with fill.
func (t *wholeTest) op(v view, kind backend.OpKind, block int64, fill byte) *backend.Op {
	op := &backend.Op{Kind: kind, Volume: v.Volume.ID, Epoch: v.Epoch, Grant: v.Volume.Grant, Chunk: v.chunk, Off: block * wholeBlock, Len: wholeBlock}
	if kind == backend.OpRead || kind == backend.OpWrite {
		op.Data = bytes.Repeat([]byte{fill}, wholeBlock)
	}
	if t.Replicas != nil && kind.Changes() {
		t.lastSeq[v.Session]++
		op.Session, op.Seq, op.Low = v.Session, t.lastSeq[v.Session], 1
		if v.Volume.Cloned {
			op.Flags |= backend.FlagClone
		}
	}
	return op
}

// do completes an operation, on Replicas at its leader.
func (t *wholeTest) do(v view, op *backend.Op) (err error) {
	t.Helper()
	t.eventually("a leader that serves", func() bool {
		op.Server = t.leader(v)
		err = Do(t.chunks, op)
		return !leaderless(err)
	})
	return err
}

// leaderless says whether an error passes once the copyset has a leader.
func leaderless(err error) bool {
	return errors.Is(err, backend.ErrNotLeader) || errors.Is(err, backend.ErrNoCopyset) ||
		errors.Is(err, backend.ErrUnreachable) || errors.Is(err, backend.ErrOutcomeUnknown)
}

func (t *wholeTest) write(v view, block int64, fill byte) {
	t.Helper()
	t.is("write to "+v.Volume.Name, t.do(v, t.op(v, backend.OpWrite, block, fill)), nil)
}

// shows checks the first blocks, each of which is filled with one byte.
func (t *wholeTest) shows(v view, fills ...byte) {
	t.Helper()
	for block, fill := range fills {
		op := t.op(v, backend.OpRead, int64(block), ^fill)
		t.is("read of "+v.Volume.Name, t.do(v, op), nil)
		if bytes.Count(op.Data, []byte{fill}) != wholeBlock {
			t.Errorf("block %d of %s begins with %d, want all %d", block, v.Volume.Name, op.Data[0], fill)
		}
	}
}

func (t *wholeTest) peers(v view) []backend.ServerID {
	t.Helper()
	copyset, err := t.meta.Copyset(t.Context(), v.chunk.Copyset)
	t.is("copyset", err, nil)
	return copyset.Peers
}

// leader waits for the leader of a view's copyset. Without replicas it is 0.
func (t *wholeTest) leader(v view) (leader backend.ServerID) {
	t.Helper()
	if t.Replicas == nil {
		return 0
	}
	t.eventually("a leader", func() bool {
		for _, peer := range t.peers(v) {
			t.Replicas.Ask(peer, v.chunk.Copyset)
		}
		leader = t.leaders.of(v.chunk.Copyset).server
		return leader != 0
	})
	return leader
}

// leaders is a backend.RouteWatcher that keeps the newest reports.
type leaders struct {
	mu    sync.Mutex
	known map[backend.CopysetID]leadership
}

type leadership struct {
	server backend.ServerID
	term   uint64
}

func (l *leaders) LeaderIs(copyset backend.CopysetID, leader backend.ServerID, term uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.known == nil {
		l.known = make(map[backend.CopysetID]leadership)
	}
	if term >= l.known[copyset].term {
		l.known[copyset] = leadership{leader, term}
	}
}

func (l *leaders) ServerLost(backend.ServerID) {}

func (l *leaders) of(copyset backend.CopysetID) leadership {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.known[copyset]
}
