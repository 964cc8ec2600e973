package raftlog

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/places"
)

// The payload of a large entry goes to places, where a chunk can adopt it: see package places. Its record is written
// when the payload is durable.
//
// Such an entry still counts with its full size in the queue, in the cache, and in its segment, where that much space
// stays unused. So the limits of the log also bound its places, and the whole entry can always be written to the
// segment instead. That happens when its places cannot be written, and when it is moved.

// UsePlaces lets the log write payloads to Options.Places from now on. Its segments then get format version 2.
func (l *Log) UsePlaces() { l.placing.Store(l.opts.Places != nil) }

// SetPayloads sets the function that finds the parts of an entry's data which a chunk could adopt. Without one, all
// entries of the group stay whole.
func (g *Group) SetPayloads(parts func(data []byte) []places.Part) {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	g.parts = parts
}

// HoldPayload returns the payload of a durable entry, nil if it has none. The caller must release its places.
func (g *Group) HoldPayload(index uint64) *places.Payload {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	s := g.slot(index)
	if s == nil || s.seg == nil || s.payload == nil {
		return nil
	}
	g.parent.opts.Places.Hold(s.payload.Run)
	return s.payload
}

// PlacedBytes returns the size of the payloads of the group's entries.
func (g *Group) PlacedBytes() int64 {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	return g.placed
}

// LastPlaced returns the group's newest entry that has a payload, 0 for none.
func (g *Group) LastPlaced() uint64 {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	for i := g.slots.n - 1; i >= 0 && g.placed > 0; i-- {
		if g.slots.at(i).payload != nil {
			return g.first + uint64(i)
		}
	}
	return 0
}

func (s *slot) placedBytes() int64 {
	if s.payload == nil {
		return 0
	}
	return s.payload.Bytes()
}

// payloadWrite is a payload on its way to the disk. done gets the outcome.
type payloadWrite struct {
	*places.Payload
	done chan error
}

// beginPayload begins to write the payload of an entry, if it is to have one. Caller holds parent.mu.
func (g *Group) beginPayload(log *raft.Log) payloadWrite {
	l := g.parent
	if len(log.Data) < places.Size || len(log.Extensions) > 0 || g.parts == nil || !l.placing.Load() || l.Full() {
		return payloadWrite{}
	}
	w := payloadWrite{Payload: l.opts.Places.Take(g.parts(log.Data))}
	if w.Payload != nil {
		w.done = make(chan error, 1)
		l.payloads.Go(func() { w.done <- l.opts.Places.Write(w.Payload, log.Data) })
	}
	return w
}

// awaitPayloads waits until the payloads of the round are written, and makes them durable. An entry whose payload
// has failed goes into the segment as a whole.
func (w *writer) awaitPayloads() {
	w.eachPayload(func(p payloadWrite) error { return <-p.done })
	w.eachPayload(func(p payloadWrite) error {
		err := w.l.opts.Places.Sync(p.Payload)
		if err == nil {
			w.payloadFailed = false
			w.l.meters.placed.Add(float64(p.Bytes()))
		}
		return err
	})
}

func (w *writer) eachPayload(step func(payloadWrite) error) {
	for i := range w.items {
		p := &w.items[i].payload
		if p.Payload == nil {
			continue
		}
		w.l.busy(true)
		err := step(*p)
		w.l.busy(false)
		if err == nil {
			continue
		}
		if !w.payloadFailed {
			w.l.opts.Logger.Warn("large writes go through the raft log, and are written twice", "error", err)
		}
		*p, w.payloadFailed = payloadWrite{}, true
	}
}

// dropPayload releases the places of a slot once the present round is durable. Caller holds mu.
func (l *Log) dropPayload(s *slot) {
	if s.payload != nil && places.Planted(places.ReleasedBeforeRecord) && l.openedSeq != 0 {
		l.opts.Places.Release(s.payload.Run)
	} else if s.payload != nil {
		l.drops = append(l.drops, drop{places: s.payload.Run})
	}
}

// recordBytes returns the size of a slot's record on the disk.
func (s *slot) recordBytes() uint32 {
	if s.payload == nil {
		return s.size
	}
	return s.size - uint32(s.payload.Bytes()) + uint32(s.payload.EncodedBytes())
}

// read reads the entry of a slot from the disk.
func (g *Group) read(index uint64, s slot) (raft.Log, error) {
	opts := &g.parent.opts
	r, err := s.seg.read(s.off, s.recordBytes(), opts.planted.has(skipChecksum))
	if err != nil {
		return raft.Log{}, err
	}
	if r.kind != s.kind() || r.copyset != g.id || r.index != index {
		return raft.Log{}, fmt.Errorf("%w: raft log at %v holds another record", backend.ErrChecksum, at(s.seg.seq, int64(s.off)))
	}
	if s.payload != nil {
		r.head = nil
		r.data, err = opts.Places.Read(s.payload, r.data)
	}
	return entryOf(r), err
}

func (s *slot) kind() recordType {
	if s.payload != nil {
		return recordPlaced
	}
	return recordEntry
}

// slotOf returns the slot of an entry's record, which is at off of seg.
func slotOf(seg *segment, off uint32, r record) (s slot, err error) {
	s = slot{seg: seg, off: off, size: uint32(r.size), term: r.term}
	if r.kind == recordPlaced {
		if s.payload, err = places.DecodePayload(r.head, len(r.data)); err == nil {
			s.size = uint32(recordBytes(0, len(r.data)) + s.payload.Bytes())
		}
	}
	return s, err
}

// holdPayloads holds the places of the entries that a group has after the replay, and verifies them.
func (g *Group) holdPayloads() error {
	l := g.parent
	for i := range g.slots.n {
		s, index := g.slots.at(i), g.first+uint64(i)
		if s.payload == nil {
			continue
		}
		if l.opts.Places == nil {
			return fmt.Errorf("%w: the raft log in %s has payloads in a chunk store: open it with Options.Places", backend.ErrInvalid, l.dir)
		}
		l.opts.Places.Hold(s.payload.Run)
		if _, err := g.read(index, *s); errors.Is(err, backend.ErrChecksum) || errors.Is(err, syscall.EIO) {
			l.opts.Logger.Error("the payload of a raft entry is damaged", "copyset", g.id, "index", index, "error", err)
			g.lastDamaged = index
		} else if err != nil {
			return err
		}
	}
	return nil
}

// LastDamaged returns the newest entry whose payload Open has found damaged, 0 if the log has none. That does not make
// the group damaged: a raft snapshot may cover the entry, and then only a block of a chunk needs repair.
func (g *Group) LastDamaged() uint64 {
	g.parent.mu.Lock()
	defer g.parent.mu.Unlock()
	if g.slot(g.lastDamaged) == nil {
		return 0
	}
	return g.lastDamaged
}
