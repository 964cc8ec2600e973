package chunkstore

import "sync"

// clock chooses the chunk whose file or table is evicted next, by the second-chance (CLOCK) algorithm: a hand moves
// around a ring of chunks, and skips those that were used since it last passed them.
type clock struct {
	// slot is the index of this clock in chunk.clockPos.
	slot int
	// mu guards the fields below, and clockPos[slot] of all chunks. Never held during IO.
	mu   sync.Mutex
	ring []*chunk
	hand int
}

// There is one clock for open files, and one for tables in memory.
const (
	ofFiles = iota
	ofTables
	clocks
)

// add adds c, unless it is in the clock.
func (k *clock) add(c *chunk) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if c.clockPos[k.slot] == 0 {
		k.ring = append(k.ring, c)
		c.clockPos[k.slot] = len(k.ring)
	}
}

// remove removes c, if it is in the clock.
func (k *clock) remove(c *chunk) {
	k.mu.Lock()
	defer k.mu.Unlock()
	at := c.clockPos[k.slot]
	if at == 0 {
		return
	}
	last := len(k.ring) - 1
	moved := k.ring[last]
	k.ring[at-1], moved.clockPos[k.slot] = moved, at
	k.ring[last] = nil
	k.ring = k.ring[:last]
	c.clockPos[k.slot] = 0
}

func (k *clock) len() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.ring)
}

// next advances the hand by one chunk and returns that chunk. If the chunk was used since the hand last passed it, next
// clears its flag and returns nil.
func (k *clock) next() *chunk {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.ring) == 0 {
		return nil
	}
	k.hand = (k.hand + 1) % len(k.ring)
	if c := k.ring[k.hand]; !c.used.Swap(false) {
		return c
	}
	return nil
}
