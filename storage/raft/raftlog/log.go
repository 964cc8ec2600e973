package raftlog

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/places"
)

// Log is an open log directory.
type Log struct {
	fs     disk.FS
	dir    string
	opts   Options
	pool   *pool
	meters *meters
	// opened is where Log.clock begins.
	opened time.Time
	// busySince is when the present write or sync began, by Log.clock, 0 for none.
	busySince atomic.Int64
	// meanSync is the mean time of the last few syncs, in ns.
	meanSync atomic.Int64
	// syncedAt is when the last sync ended, by Log.clock, 0 before the first.
	syncedAt atomic.Int64

	// mu guards the fields below, and those of Group that say so. Never held during IO.
	mu     sync.Mutex
	room   *sync.Cond // StoreLogs waits here while the queue is full
	groups map[backend.CopysetID]*Group
	// listed is the number of groups in the roster.
	listed int
	segs   []*segment // in use, oldest first; the last one is written
	cache  cache

	// round collects the records that are queued. The round before it may be being written, and all
	// earlier ones are durable. queued counts the bytes of both.
	round, durableRound uint64
	queue               []item
	drops               []drop
	queued              int64
	// after and done are for callers that wait for the round that collects, writingAfter and
	// writingDone for the one that is being written. A channel is nil if nobody waits.
	after, writingAfter []func()
	done, writingDone   chan struct{}

	// reconsider says that it may now be worth emptying the oldest segment: see chooseMoves.
	reconsider bool
	// err is the failure that has stopped the log, or nil.
	err     error
	closing bool
	// lost is set if records were destroyed and their groups are not known.
	lost error

	wake chan struct{}
	// leaving is closed by Leave.
	leaving chan struct{}
	left    sync.Once
	dead    chan struct{} // closed when the log has failed
	stopped chan struct{} // closed when the writer has ended

	// openedSeq was the newest segment when Open returned.
	openedSeq uint32
	// headRoom is what is left of the newest segment, in bytes.
	headRoom atomic.Int64
	// placing is set by UsePlaces. payloads are the goroutines that write payloads to places.
	placing  atomic.Bool
	payloads sync.WaitGroup
}

// item is a record that is queued or being written.
type item struct {
	kind    recordType
	group   *Group
	num     uint64
	index   uint64
	size    int64 // of the record
	log     *raftEntry
	value   *value
	payload payloadWrite
	// from and fromOff are the old location of a record that is moved.
	from    *segment
	fromOff uint32
	// seg and off are where the writer has put the record.
	seg *segment
	off uint32
	// together is how many bytes, from this record on, must be in one batch.
	together int64
}

// drop is a number of bytes in a segment, or a run of places, that can be freed once the drop's round is durable.
type drop struct {
	seg    *segment
	bytes  int64
	places places.Run
}

// Damaged returns the groups that lost records which had been durable. Their replicas must neither
// vote nor serve (backend.ReplicaDamaged) until Group.Delete. All other groups are complete.
func (l *Log) Damaged() map[backend.CopysetID]error {
	l.mu.Lock()
	defer l.mu.Unlock()
	damaged := make(map[backend.CopysetID]error)
	for id, g := range l.groups {
		if g.damage != nil {
			damaged[id] = g.damage
		}
	}
	return damaged
}

// Lost returns an error if records were destroyed and it is not known of which groups. Damaged has
// all known groups that may have lost some. A group of which the log has nothing at all may have
// lost everything.
func (l *Log) Lost() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lost
}

// Groups lists the groups of which the log has anything, in order.
func (l *Log) Groups() []backend.CopysetID {
	l.mu.Lock()
	defer l.mu.Unlock()
	var ids []backend.CopysetID
	for _, id := range slices.Sorted(maps.Keys(l.groups)) {
		if g := l.groups[id]; g.slots.n > 0 || len(g.stable) > 0 || g.damage != nil {
			ids = append(ids, id)
		}
	}
	return ids
}

// Group returns the log of one copyset, which is empty if it is new. It returns the same *Group
// each time.
func (l *Log) Group(id backend.CopysetID) *Group {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.group(id)
}

func (l *Log) group(id backend.CopysetID) *Group {
	g := l.groups[id]
	if g == nil {
		g = &Group{parent: l, id: id, stable: make(map[string]*value), first: 1, cached: 1}
		l.groups[id] = g
	}
	return g
}

// Bytes returns the disk space of all segments in use.
func (l *Log) Bytes() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var n int64
	for _, s := range l.segs {
		n += s.size
	}
	return n
}

// Pinning returns the group with the oldest entry, and how many bytes of the log would be freed
// without that group's entries. When the log grows, this group should take a raft snapshot. bytes
// is 0 if no single group would help.
func (l *Log) Pinning() (id backend.CopysetID, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var oldest *Group
	head := l.segs[len(l.segs)-1].seq
	first, second := head, head // segments that the oldest and the next group need
	for _, g := range l.groups {
		if g.slots.n == 0 || g.slots.at(0).seg == nil {
			continue
		}
		switch seq := g.slots.at(0).seg.seq; {
		case seq < first || oldest == nil:
			oldest, first, second = g, seq, min(first, head)
		case seq < second:
			second = seq
		}
	}
	if oldest == nil {
		return 0, 0
	}
	for _, s := range l.segs {
		if s.seq >= first && s.seq < second {
			bytes += s.size
		}
	}
	return oldest.id, bytes
}

// Stalled returns how long the present write or sync has been running, 0 if there is none.
func (l *Log) Stalled() time.Duration {
	since := l.busySince.Load()
	if since == 0 {
		return 0
	}
	return time.Duration(l.clock() - since)
}

// Idle returns for how long there was no sync.
func (l *Log) Idle() time.Duration {
	at := l.syncedAt.Load()
	return time.Duration(l.clock() - at)
}

// clock reads the monotonic clock, in ns, so that a step of the wall clock does not look like a stalled disk.
// It never returns 0.
func (l *Log) clock() int64 { return int64(time.Since(l.opened)) + 1 }

// Full says that there is no disk space for spare segments. The log goes on with those that it has,
// and waits when it needs another.
func (l *Log) Full() bool { return l.pool.full.Load() }

// Room returns how many more bytes of entries the log should accept, if it is Full. It reserves half a segment for the
// deletion records that let it reuse old segments.
func (g *Group) Room() (bytes int64, full bool) {
	l := g.parent
	if !l.Full() {
		return 0, false
	}
	l.mu.Lock()
	queued := l.queued
	l.mu.Unlock()
	return l.headRoom.Load() + int64(l.pool.count())*l.opts.SegmentBytes - queued - l.opts.SegmentBytes/2, true
}

// SaveSpace sets whether the log gives back all spare segments beyond its reserve, and all spare places.
func (l *Log) SaveSpace(on bool) {
	if l.opts.Places != nil {
		l.opts.Places.SaveSpace(on)
	}
	if l.pool.saving.Swap(on) != on {
		l.pool.wake()
		l.wakeWriter()
	}
}

// Leave makes the log fail rather than wait for disk space, so that replicas that wait for it can be closed before the
// log is.
func (l *Log) Leave() { l.left.Do(func() { close(l.leaving) }) }

// Close writes and syncs what is queued, and closes the files. Do not use the Log afterwards.
func (l *Log) Close() error {
	l.mu.Lock()
	if l.closing {
		l.mu.Unlock()
		return nil
	}
	l.closing = true
	l.room.Broadcast()
	l.mu.Unlock()
	l.Leave()
	l.wakeWriter()
	<-l.stopped
	l.payloads.Wait()
	err := l.pool.close()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.segs {
		err = errors.Join(err, s.close())
	}
	if l.err != nil {
		return l.err
	}
	if err != nil {
		return diskError("close", err)
	}
	return nil
}

// fail stops the log permanently. Only the writer calls it, once.
func (l *Log) fail(err error) {
	if !errors.Is(err, backend.ErrIO) {
		err = fmt.Errorf("%w: %w", backend.ErrIO, err)
	}
	l.mu.Lock()
	l.err = err
	l.after, l.writingAfter = nil, nil
	close(l.dead)
	l.room.Broadcast()
	l.mu.Unlock()
	l.opts.Logger.Error("raft log failed; this process must stop serving", "dir", l.dir, "error", err)
	l.opts.Failed(err)
}

// refusal returns an error if nothing can be queued. Caller holds mu.
func (l *Log) refusal() error {
	if l.err != nil {
		return l.err
	}
	if l.closing {
		return fmt.Errorf("%w: raft log", backend.ErrClosed)
	}
	return nil
}

// push queues a record of g. Caller holds mu, and calls wakeWriter afterwards.
func (l *Log) push(g *Group, it item) {
	if g.num == 0 && it.kind != recordDelete {
		l.listed++
	}
	g.num++
	it.group, it.num = g, g.num
	g.round = l.round
	l.queued += it.size
	l.queue = append(l.queue, it)
}

func (l *Log) wakeWriter() {
	waits.Wake(l.wake)
}

// roundDone returns a channel that is closed when the round is durable. It returns nil if the round
// is durable already. Caller holds mu.
func (l *Log) roundDone(round uint64) <-chan struct{} {
	var done *chan struct{}
	switch {
	case round <= l.durableRound:
		return nil
	case round == l.round:
		done = &l.done
	default:
		done = &l.writingDone
	}
	if *done == nil {
		*done = make(chan struct{})
	}
	return *done
}

// await waits for a channel from roundDone.
func (l *Log) await(done <-chan struct{}) error {
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-l.dead:
	}
	select {
	case <-done: // the round became durable before the log failed
		return nil
	default:
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// dropLive records that bytes of seg are not needed any more once the present round is durable.
// Until then a crash may bring the records back.
func (l *Log) dropLive(seg *segment, bytes int64) {
	if l.opts.planted.has(freeEarly) {
		seg.live -= bytes
		return
	}
	if n := len(l.drops); n > 0 && l.drops[n-1].seg == seg {
		l.drops[n-1].bytes += bytes
		return
	}
	l.drops = append(l.drops, drop{seg: seg, bytes: bytes})
}
