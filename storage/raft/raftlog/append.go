package raftlog

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
)

// StoreLog implements raft.LogStore.
func (g *Group) StoreLog(log *raft.Log) error { return g.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. The indexes in logs must be consecutive. StoreLogs keeps
// references: the entries and their Data must not change any more.
//
// It replaces older entries from the first index on. If the old entries end before that index with
// a gap, it drops them: then a raft snapshot covers them.
func (g *Group) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	var bytes int64
	next := logs[0].Index
	for i, log := range logs {
		size := recordBytes(len(log.Extensions), len(log.Data))
		switch {
		case log.Index == 0 || log.Index != next+uint64(i):
			return fmt.Errorf("%w: entry %d of %v follows entry %d in one StoreLogs", backend.ErrInvalid, log.Index, g.id, next+uint64(i)-1)
		case size > g.parent.opts.maxRecord():
			return fmt.Errorf("%w: entry %d of %v takes %d bytes, a segment of %d takes no record above %d",
				backend.ErrInvalid, log.Index, g.id, size, g.parent.opts.SegmentBytes, g.parent.opts.maxRecord())
		}
		bytes += size
	}
	return g.change(bytes, func() {
		g.startAt(next)
		for _, log := range logs {
			size := recordBytes(len(log.Extensions), len(log.Data))
			payload := g.beginPayload(log)
			g.appendSlot(slot{size: uint32(size), term: log.Term, log: log, payload: payload.Payload})
			g.parent.cache.bytes += size
			g.parent.push(g, item{kind: recordEntry, index: log.Index, size: size, log: log, payload: payload})
		}
		g.parent.cache.note(g)
	})
}

// startAt drops the old entries that StoreLogs replaces, so that next can be appended.
func (g *Group) startAt(next uint64) {
	switch {
	case g.slots.n > 0 && next > g.last+1:
		g.parent.opts.Logger.Warn("raft entries skip ahead; dropping those before", "copyset", g.id, "last", g.last, "next", next)
		g.dropPrefix(g.last)
	case g.slots.n > 0 && next <= g.last:
		g.dropSuffix(next)
	}
	if g.slots.n == 0 {
		g.first, g.last, g.cached, g.evicted = next, next-1, next, nil
	}
	g.clamp(next - 1)
}

// clamp lowers the durable index, and the index that is being written, to at most last.
func (g *Group) clamp(last uint64) {
	if g.parent.opts.planted.has(skipClamp) {
		return
	}
	g.writing = min(g.writing, last)
	g.durable.Store(min(g.durable.Load(), last))
}

func (g *Group) appendSlot(s slot) {
	g.slots.push(s)
	g.last++
	g.bytes += int64(s.size)
	g.placed += s.placedBytes()
}

// change waits until the queue has room for bytes, and then calls queue, which may queue records
// with entries of that size. With Options.Blocking it also waits for the sync.
func (g *Group) change(bytes int64, queue func()) error {
	l := g.parent
	l.mu.Lock()
	for l.refusal() == nil && l.queued > 0 && l.queued+bytes > l.opts.QueueBytes {
		l.room.Wait()
	}
	if err := g.mayChange(); err != nil {
		l.mu.Unlock()
		return err
	}
	queue()
	l.cache.evict()
	var done <-chan struct{}
	if l.opts.Blocking {
		done = l.roundDone(g.round)
	}
	l.mu.Unlock()
	l.wakeWriter()
	return l.await(done)
}

// mayChange returns an error if the group cannot be changed. Caller holds parent.mu.
func (g *Group) mayChange() error {
	if err := g.parent.refusal(); err != nil {
		return err
	}
	if g.damage != nil {
		return g.damage
	}
	if limit := g.parent.maxListed(); g.num == 0 && g.parent.listed >= limit {
		return fmt.Errorf("%w: %v: the raft log has %d groups, the most it can hold: use larger segments or fewer copysets",
			backend.ErrInvalid, g.id, limit)
	}
	return nil
}

func (l *Log) maxListed() int { return int(min(maxGroups, l.opts.SegmentBytes/4/rosterEntryLen)) }

// DeleteRange implements raft.LogStore. It deletes only prefixes and suffixes. It waits for the
// sync only with Options.Blocking. But entries that are appended later become durable only after
// the deletion.
func (g *Group) DeleteRange(low, high uint64) error {
	g.parent.mu.Lock()
	first, last, n := g.first, g.last, g.slots.n
	g.parent.mu.Unlock()
	switch {
	case n == 0 || low > high || high < first || low > last:
		return nil
	case low > first && high < last:
		return fmt.Errorf("%w: deleting entries %d to %d of %v, which holds %d to %d: only the oldest or the newest can go",
			backend.ErrInvalid, low, high, g.id, first, last)
	}
	return g.change(0, func() {
		if low <= g.first {
			g.dropPrefix(high)
		} else {
			g.dropSuffix(low)
		}
	})
}

// dropPrefix drops the entries up to high, and queues a record of it. The durable index does not
// change, because a raft snapshot replaces these entries.
func (g *Group) dropPrefix(high uint64) {
	high = min(high, g.last)
	if g.slots.n == 0 || high < g.first {
		return
	}
	g.releaseThrough(high)
	g.cached = max(g.cached, g.first)
	g.parent.push(g, item{kind: recordPrefix, index: high, size: recordHeadLen})
}

// dropSuffix drops the entries from low on.
func (g *Group) dropSuffix(low uint64) {
	low = max(low, g.first)
	if g.slots.n == 0 || low > g.last {
		return
	}
	g.releaseFrom(low)
	g.cached = min(g.cached, g.last+1)
	g.clamp(g.last)
	if g.parent.opts.planted.has(skipTruncateRecord) {
		return
	}
	g.parent.push(g, item{kind: recordSuffix, index: low, size: recordHeadLen})
}

// releaseThrough forgets the entries up to high, and releaseFrom those from low on. They write no record.
func (g *Group) releaseThrough(high uint64) {
	for ; g.slots.n > 0 && g.first <= high; g.first++ {
		g.releaseSlot(g.slots.at(0))
		g.slots.popFront()
	}
}

func (g *Group) releaseFrom(low uint64) {
	g.evicted = nil
	if low <= g.lastDamaged {
		g.lastDamaged = 0
	}
	for ; g.slots.n > 0 && g.last >= low; g.last-- {
		g.releaseSlot(g.slots.at(g.slots.n - 1))
		g.slots.popBack()
	}
}

// releaseSlot subtracts a slot that is removed from all sums.
func (g *Group) releaseSlot(s *slot) {
	size := int64(s.size)
	g.bytes -= size
	g.placed -= s.placedBytes()
	if s.log != nil {
		g.parent.cache.bytes -= size
	}
	if s.seg != nil {
		g.parent.dropLive(s.seg, size)
	}
	g.parent.dropPayload(s)
}

// Pair is a key of the stable store with its value.
type Pair struct {
	Key string
	Val []byte
}

// Uint64 is a Pair whose value GetUint64 reads.
func Uint64(key string, val uint64) Pair {
	return Pair{key, binary.LittleEndian.AppendUint64(nil, val)}
}

// Set implements raft.StableStore. The value is durable when it returns.
func (g *Group) Set(key, val []byte) error { return g.SetAll(Pair{string(key), val}) }

// SetAll sets several values with one sync. They are durable when it returns. If a crash comes
// before, only the first ones may be set, in the order given.
func (g *Group) SetAll(pairs ...Pair) error {
	values := make([]*value, len(pairs))
	for i, p := range pairs {
		if len(p.Key) > maxKey || len(p.Val) > maxValue {
			return fmt.Errorf("%w: stable value of %d bytes under a key of %d: at most %d and %d", backend.ErrInvalid, len(p.Val), len(p.Key), maxValue, maxKey)
		}
		values[i] = &value{key: p.Key, val: slices.Clone(p.Val), size: recordBytes(len(p.Key), len(p.Val))}
	}
	return g.changeDurably(func() error {
		if err := g.mayChange(); err != nil {
			return err
		}
		for _, v := range values {
			g.queueValue(v)
		}
		return nil
	})
}

// queueValue sets a stable value, and queues its record. Caller holds parent.mu.
func (g *Group) queueValue(v *value) {
	v.replaces = g.stable[v.key]
	g.stable[v.key] = v
	g.parent.push(g, item{kind: recordSet, size: v.size, value: v})
}

// SetUint64 implements raft.StableStore. The value is durable when it returns.
func (g *Group) SetUint64(key []byte, val uint64) error {
	return g.SetAll(Uint64(string(key), val))
}

// Delete deletes all that the log has of the group: entries, votes and damage. That is durable when
// it returns. The Group is then empty and can be used again.
func (g *Group) Delete() error {
	var damage error
	err := g.changeDurably(func() error {
		if err := g.parent.refusal(); err != nil {
			return err
		}
		if g.num == 0 && g.damage == nil {
			return nil
		}
		damage = g.damage
		if g.num > 0 {
			g.parent.listed--
		}
		g.clear()
		g.parent.push(g, item{kind: recordDelete, size: recordHeadLen})
		g.num = 0
		return nil
	})
	if err != nil {
		return err
	}
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	if g.damage == damage {
		g.damage = nil
	}
	return nil
}

// changeDurably calls queue, and waits until all records of the group are durable.
func (g *Group) changeDurably(queue func() error) error {
	l := g.parent
	l.mu.Lock()
	if err := queue(); err != nil {
		l.mu.Unlock()
		return err
	}
	done := l.roundDone(g.round)
	l.mu.Unlock()
	l.wakeWriter()
	return l.await(done)
}

// clear removes everything that the group has in memory.
func (g *Group) clear() {
	g.releaseFrom(0)
	for key, v := range g.stable {
		if v.seg != nil {
			g.parent.dropLive(v.seg, v.size)
		}
		v.dead = true
		delete(g.stable, key)
	}
	g.first, g.last, g.cached, g.writing = 1, 0, 1, 0
	g.durable.Store(0)
}
