package raftlog

import "bytes"

// cache bounds the entries in memory. Each group has its newest ones there, from Group.cached on. runs has the order in
// which the entries of all groups were appended. Log.mu guards the cache.
type cache struct {
	limit int64
	bytes int64
	runs  []run
	head  int // of runs; those before it are evicted
}

// run marks the last entry of one StoreLogs.
type run struct {
	group *Group
	last  uint64
}

// maxRuns bounds the memory that runs of deleted entries take.
const maxRuns = 1 << 16

// keepEvicted is the size up to which one of the last two entries of a group stays in memory beyond the limit.
const keepEvicted = 64 << 10

// note adds the entries that were just appended to a group.
func (c *cache) note(g *Group) {
	if c.head > 1024 && c.head > len(c.runs)/2 {
		n := copy(c.runs, c.runs[c.head:])
		clear(c.runs[n:])
		c.runs, c.head = c.runs[:n], 0
	}
	c.runs = append(c.runs, run{g, g.last})
}

// evict removes the oldest entries beyond the limit from memory, except those that are not written
// yet.
func (c *cache) evict() {
	for c.head < len(c.runs) {
		r := c.runs[c.head]
		if r.group.cached <= min(r.last, r.group.last) {
			if c.bytes <= c.limit && len(c.runs)-c.head <= maxRuns {
				return
			}
			if !c.drop(r) {
				return
			}
		}
		c.runs[c.head] = run{}
		c.head++
	}
}

// drop removes the entries of a run from memory. It returns false if some are not written yet.
func (c *cache) drop(r run) bool {
	g := r.group
	for g.cached <= min(r.last, g.last) {
		s := g.slot(g.cached)
		if s.seg == nil {
			return false
		}
		c.bytes -= int64(s.size)
		g.evicted = nil
		if g.cached+1 >= g.last && s.size <= keepEvicted {
			last := *s.log
			last.Data, last.Extensions = bytes.Clone(last.Data), bytes.Clone(last.Extensions) // not the whole message
			g.evicted = &last
		}
		s.log = nil
		g.cached++
	}
	return true
}
