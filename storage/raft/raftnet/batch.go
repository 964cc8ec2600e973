package raftnet

import (
	"encoding/binary"
	"hash/crc32"
	"net"

	"github.com/opencurve/curve-nbd/internal/bulk"
)

// copyBelow is the length from which bytes are not copied into a batch, but written from where they
// are.
const copyBelow = 2048

// keepArena is the largest arena, in bytes, that a batch keeps for the next messages.
const keepArena = 1 << 20

// batch has the messages that wait to be written together.
type batch struct {
	arena []byte
	spans []span
	bytes int
	vec   [][]byte
}

// span is the part of the arena from the previous span's end up to end, followed by foreign, which was not copied.
type span struct {
	end     int
	foreign []byte
}

func (q *batch) empty() bool { return q.bytes == 0 }

func (q *batch) reset() {
	clear(q.spans)
	q.spans, q.bytes = q.spans[:0], 0
	clear(q.vec)
	q.arena = q.arena[:0]
	if cap(q.arena) > keepArena {
		q.arena = nil
	}
}

// buffers returns the bytes in order. They are valid until reset.
func (q *batch) buffers() net.Buffers {
	q.vec = q.vec[:0]
	from := 0
	for _, s := range q.spans {
		if s.end > from {
			q.vec = append(q.vec, q.arena[from:s.end])
		}
		q.vec = append(q.vec, s.foreign)
		from = s.end
	}
	if from < len(q.arena) {
		q.vec = append(q.vec, q.arena[from:])
	}
	return q.vec
}

// message is a message under construction at the end of a batch.
type message struct {
	q     *batch
	at    int // of its head in the arena
	spans int // how many the batch had before
}

func (q *batch) begin() message {
	m := message{q: q, at: len(q.arena), spans: len(q.spans)}
	var zero [headBytes]byte
	q.arena = append(q.arena, zero[:]...)
	return m
}

func (m *message) u8(v uint8)   { m.q.arena = append(m.q.arena, v) }
func (m *message) u32(v uint32) { m.q.arena = binary.BigEndian.AppendUint32(m.q.arena, v) }
func (m *message) u64(v uint64) { m.q.arena = binary.BigEndian.AppendUint64(m.q.arena, v) }

// bytes appends b, which must not change until the message is written.
func (m *message) bytes(b []byte) {
	if len(b) < copyBelow {
		m.q.arena = append(m.q.arena, b...)
		return
	}
	m.q.spans = append(m.q.spans, span{end: len(m.q.arena), foreign: b})
}

// end writes the head, which completes the message.
func (m *message) end(h head) {
	q := m.q
	size := len(q.arena) - m.at
	for _, s := range q.spans[m.spans:] {
		size += len(s.foreign)
	}
	h.length = uint32(size - headBytes)
	h.put(q.arena[m.at:])
	sum, from := uint32(0), m.at+8
	for _, s := range q.spans[m.spans:] {
		sum = crc32.Update(sum, castagnoli, q.arena[from:s.end])
		sum = bulk.Update(sum, s.foreign)
		from = s.end
	}
	sum = crc32.Update(sum, castagnoli, q.arena[from:])
	binary.BigEndian.PutUint32(q.arena[m.at+4:], sum)
	q.bytes += size
}
