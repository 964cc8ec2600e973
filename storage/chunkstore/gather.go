package chunkstore

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// A large read of a chunk with snapshots has many small parts in several files. Read one by one, each part would wait
// for the disk, and be too small to bypass the page cache. So the parts are gathered: all files are locked, and the
// parts go to the disk together. Parts that are close to each other are not joined, because that reads more and is no
// faster.
//
// Gathering is only an optimisation. If it fails for any reason, the caller reads the parts one by one, and gets the
// error from there.

// Part is a range of one file, and the memory for its data.
type Part struct {
	File backend.ChunkRef
	Off  int64
	Data []byte
}

// Gathers says whether the parts of a read of this range should be gathered.
func Gathers(off, length int64) bool { return isLarge(int(length)) && (off|length)%blockSize == 0 }

// Gather reads parts that consist of whole blocks, all at once. done reports whether it succeeded, and hole whether all
// parts are holes. Unless wait is set, it does not wait for the disk, like Try. It ignores epochs.
func (s *Store) Gather(vol backend.VolumeID, parts []Part, wait bool) (hole, done bool) {
	if slices.ContainsFunc(parts, func(p Part) bool {
		return p.File.CheckRange(p.Off, int64(len(p.Data))) != nil || (p.Off|int64(len(p.Data)))%blockSize != 0
	}) || !s.gate.enter() {
		return false, false
	}
	defer s.gate.leave()
	count := &s.counters.inline
	if wait {
		count = &s.counters.queued
		s.queues.gathering <- struct{}{}
		defer func() { <-s.queues.gathering }()
	}
	hole, done = s.cache.gather(vol, parts, access(!wait))
	if done {
		count.Add(1)
	}
	return hole, done
}

// gather implements Gather. It never waits for a lock while it holds another, so it can lock the files in any order.
func (cc *chunkCache) gather(vol backend.VolumeID, parts []Part, how access) (hole, done bool) {
	for i := 0; i < len(parts) && how == mayWait; i++ { // This loads the files.
		if c, err := cc.lockForRead(parts[i].File, vol, parts[i].Off, int64(len(parts[i].Data))); err != nil {
			return false, false
		} else if c != nil {
			c.mu.RUnlock()
		}
	}
	var locked []*chunk
	defer func() {
		for _, c := range locked {
			c.mu.RUnlock()
		}
	}()
	runs := make([]run, 0, len(parts))
	for _, p := range parts {
		c, hasFile := cc.index.lookup(p.File.ID)
		switch {
		case c == nil && !hasFile:
			clear(p.Data)
			continue
		case slices.Contains(locked, c):
		case c != nil && cc.tryLockForRead(c):
			c.touch()
			locked = append(locked, c)
		default:
			return false, false
		}
		first, last := blocksOf(p.Off, int64(len(p.Data)))
		if c.checkOwner(p.File, vol) != nil || c.unchecked.next(first, last+1) <= last || c.hasUnverified(p.Off, int64(len(p.Data))) {
			return false, false
		}
		runs = c.appendRuns(runs, p.Data, first)
	}
	return len(runs) == 0, readRuns(how, runs...) == nil
}

// appendRuns appends the runs that fill p with the blocks from block on, and zeroes the holes between them. Caller holds mu.
func (c *chunk) appendRuns(runs []run, p []byte, block int) []run {
	for len(p) > 0 && c.state != stateAbsent {
		n, data := c.runOf(block, len(p)/blockSize)
		if data {
			runs = append(runs, run{c, p[:n*blockSize], block})
		} else {
			clear(p[:n*blockSize])
		}
		p, block = p[n*blockSize:], block+n
	}
	clear(p)
	return runs
}

// gatherView is gather for a range of a view: it finds the layer of each part first.
func (l *layers) gatherView(v view, p []byte, off int64, how access) (hole, done bool) {
	var parts []Part
	for len(p) > 0 {
		c, n, err := l.find(v, off, int64(len(p)), how)
		switch {
		case err != nil:
			return false, false
		case c == nil:
			clear(p[:n])
		default:
			c.mu.RUnlock()
			parts = append(parts, Part{backend.ChunkRef{ID: c.id, Size: v.chunk.Size}, off, p[:n]})
		}
		p, off = p[n:], off+n
	}
	return l.cache.gather(v.volume, parts, how)
}
