package volume

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// clone serves the requests of a volume with a source that touch blocks which the volume has not changed:
//
//   - A read gets those blocks from the source.
//   - A change of whole blocks is made as it is. From then on they are the clone's own.
//   - A change of a part of a block has the block filled first: copied from the source.
//
// Fills and such changes lock their blocks, so that no fill lands on newer data. Requests for the clone's own
// blocks take the usual way.
type clone struct {
	*common
	gate       *gate
	lease      *lease
	walker     *walker
	submitPart func(*Request) // see pipeline.submitPart

	source source
	owned  *ownedBlocks
	locks  rangeLocks

	// flat says that the clone has all data of the source, so no new request reads the source.
	flat atomic.Bool
	// users counts the requests that may read the source. unused gets a token when the last one leaves a flat clone.
	users  atomic.Int64
	unused chan struct{}
}

// source is what a clone reads from: a snapshot, which is a Volume, or a backup. The methods are like those of Volume.
type source interface {
	Size() int64
	Try(r *Request) bool
	Submit(r *Request)
	Extents(ctx context.Context, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error)
	Stalls() []Stall
	allocatedRun(off, end int64) (to int64, allocated bool)
	giveUp(err error)
	stop()
}

const blockSize = backend.ChecksumBlock

// openSource opens the source of v, and recursively the source of that source.
func (v *Volume) openSource(ctx context.Context, info backend.VolumeInfo, o Options) (source, error) {
	meta := v.traits.Clones
	if meta == nil || info.Source == backend.FromBackup && o.Backup == nil {
		return nil, fmt.Errorf("%w: %q is a clone", backend.ErrNotSupported, v.name)
	}
	if info.Source == backend.FromBackup {
		return newBackupSource(v.clone, info, o), nil
	}
	var snapshot *Volume
	of, err := meta.Source(ctx, info.Source)
	if err == nil {
		of.QoS = backend.QoS{} // only the clone's limits apply
		snapshot, err = newVolume(ctx, v.meta, v.chunks, backend.Lease{Volume: of, Epoch: of.Epoch, Session: 1}, o)
	}
	if err != nil {
		return nil, fmt.Errorf("open %q, the source of %q: %w", info.SourceName, v.name, err)
	}
	snapshot.startAsSource()
	return snapshot, nil
}

// startAsSource starts a snapshot that has no lease.
func (v *Volume) startAsSource() {
	v.lease.markClaimed()
	v.start()
}

// enter reports whether the clone still uses its source. If so, the source stays available until the caller calls exit.
// c may be nil.
func (c *clone) enter() bool {
	if c == nil || c.flat.Load() {
		return false
	}
	c.users.Add(1)
	if c.flat.Load() {
		c.exit()
		return false
	}
	return true
}

func (c *clone) exit() {
	if c.users.Add(-1) == 0 && c.flat.Load() {
		waits.Wake(c.unused)
	}
}

// leaveSource makes the clone flat, and waits for the requests that may still look at the source.
func (c *clone) leaveSource() {
	c.flat.Store(true)
	for c.users.Load() > 0 {
		<-c.unused
	}
	waits.Wake(c.unused) // pass the token on to another caller that waits
}

// concerns says whether r may touch a block of the source.
func (c *clone) concerns(r *Request) bool {
	return !r.own && r.Op != backend.OpFlush && !c.flat.Load() && !c.owned.all(r.Off, r.Off+r.Len)
}

// try is Volume.Try for a request within one chunk, on a backend without replicas. segment may be nil.
func (c *clone) try(r *Request, segment *backend.Segment, p place) bool {
	if !c.enter() {
		return false
	}
	defer c.exit()
	end := r.Off + r.Len
	if r.Op == backend.OpRead {
		return end <= c.source.Size() && (segment == nil || c.owned.none(segment.Chunks[p.Chunk], p)) && c.source.Try(r)
	}
	if segment == nil || (r.Off|end)%blockSize != 0 {
		return false
	}
	lock, earlier := c.locks.enqueue(r.Off, end)
	defer c.locks.unlock(lock)
	if len(earlier) > 0 || !c.tryOp(r, c.placeOp(r, segment, p)) {
		return false
	}
	if r.Err == nil {
		c.owned.add(r.Off, end)
	}
	return true
}

// divert takes a request over if it may touch a block of the source.
func (c *clone) divert(r *Request) bool {
	if !c.concerns(r) {
		return false
	}
	if !c.enter() {
		return false
	}
	c.resolvers.Go(func() {
		serve := c.change
		if r.Op == backend.OpRead {
			serve = c.read
		}
		if err := serve(r); err != nil {
			r.fail(err)
		}
		c.exit()
		r.complete()
	})
	return true
}

func (c *clone) read(r *Request) error {
	runs, err := c.owned.runs(r, r.Off, r.Off+r.Len)
	if err != nil {
		return err
	}
	all := parts{of: r}
	off := r.Off
	for _, run := range runs {
		data := r.Data[off-r.Off:][:run.Length]
		if run.Hole {
			c.readSource(&all, data, off)
		} else {
			c.submitPart(all.add(backend.OpRead, off, run.Length, data))
		}
		off += run.Length
	}
	err = all.wait()
	r.data.Store(all.data.Load())
	return err
}

// readSource starts a read of the source, which has zeros beyond its end.
func (c *clone) readSource(all *parts, data []byte, off int64) {
	n := c.inSource(off, int64(len(data)))
	clear(data[n:])
	if n > 0 {
		c.source.Submit(all.add(backend.OpRead, off, n, data[:n]))
	}
}

// inSource returns how many bytes of a range are before the end of the source.
func (c *clone) inSource(off, length int64) int64 { return max(0, min(length, c.source.Size()-off)) }

func (c *clone) change(r *Request) error {
	end := r.Off + r.Len
	defer c.locks.unlock(c.locks.lock(roundDown(r.Off), roundUp(end)))
	for _, border := range [2]int64{r.Off, end} {
		if err := c.fill(r, roundDown(border), roundUp(border)); err != nil {
			return err
		}
	}
	for off := r.Off; off < end; {
		to, hides := end, false
		if !r.needsSpace() {
			to, hides = c.source.allocatedRun(off, end)
		}
		all := parts{of: r}
		part := all.add(r.Op, off, to-off, r.Data)
		part.Flags, part.hides = r.Flags, hides
		c.submitPart(part)
		if err := all.wait(); err != nil {
			return err
		}
		c.owned.add(off, to)
		off = to
	}
	return nil
}

// allocatedRun reports whether this volume or one of its sources has the segment at off. The answer holds at least up
// to the offset to.
func (v *Volume) allocatedRun(off, end int64) (to int64, allocated bool) {
	index := backend.SegmentIndex(off / v.geometry.SegmentSize)
	switch {
	case v.segments.get(index) != nil:
		return min(end, (int64(index)+1)*v.geometry.SegmentSize), true
	case v.clone != nil:
		return v.clone.source.allocatedRun(off, v.segments.holeEnd(index, end))
	}
	return v.segments.holeEnd(index, end), false
}

// fill copies the blocks of a range from the source that are not the clone's own, on behalf of r. Zeros need
// no copy. The caller has locked the range.
func (c *clone) fill(r *Request, off, end int64) error {
	runs, err := c.owned.runs(r, off, end)
	if err != nil {
		return err
	}
	for from, to := range rangesOf(runs, off, true) {
		all, data := parts{of: r}, make([]byte, to-from)
		c.readSource(&all, data, from)
		if err := all.wait(); err != nil {
			return err
		}
		if err := c.put(r, data, from); err != nil {
			return err
		}
	}
	return nil
}

// put writes data from the source into the clone, unless it is all zeros. The caller has locked the range, and has
// checked that the clone owns none of its blocks.
func (c *clone) put(r *Request, data []byte, off int64) error {
	if isZero(data) {
		return nil
	}
	all := parts{of: r}
	c.submitPart(all.add(backend.OpWrite, off, int64(len(data)), data))
	if err := all.wait(); err != nil {
		return err
	}
	c.owned.add(off, off+int64(len(data)))
	return nil
}

func roundDown(off int64) int64 { return off &^ (blockSize - 1) }
func roundUp(off int64) int64   { return roundDown(off + blockSize - 1) }

func isZero(data []byte) bool { return bytes.Count(data, []byte{0}) == len(data) }

// sourceExtents is Volume.Extents of the source, for a range that may go beyond its end.
func (c *clone) sourceExtents(ctx context.Context, off, length int64, maxExtents int) (found []backend.Extent, err error) {
	n := c.inSource(off, length)
	if n > 0 {
		found, err = c.source.Extents(ctx, off, n, maxExtents, nil)
	}
	if err != nil || lengthOf(found) < n {
		return found, err
	}
	// Extents end at blocks, although the source need not.
	if rest := min(length, roundUp(off+n)-off) - n; n > 0 {
		found[len(found)-1].Length += rest
		n += rest
	}
	return backend.AppendExtent(found, length-n, true), nil
}

// extents returns all extents of a range: the clone's where it owns the blocks, else the source's.
func (c *clone) extents(ctx context.Context, off, length int64) ([]backend.Extent, error) {
	ahead := c.walker.lookAhead(backend.Survey{Changes: true}, off, length, math.MaxInt, nil)
	// Ownership is listed before the extents, so that a block which is written meanwhile is not mistaken for a hole.
	runs, err := c.walker.walk(ctx, off, length, math.MaxInt, nil, c.walker.byWholeChunks(off+length, func(p place, chunk backend.ChunkRef) ([]backend.Extent, error) {
		// A long walk bypasses the cached maps, which it would only evict. A follower may not, because it needs the
		// epoch check in ownedBlocks.load.
		if length > groupSize(c.geometry) && !c.follows {
			return c.walker.wholeChanges(ctx, ahead, p, chunk, 0)
		}
		return c.owned.chunkRuns(ctx, chunk, place{Len: chunk.Size}, nil)
	}))
	if err != nil {
		return nil, err
	}
	own, err := c.walker.ownExtents(ctx, off, length, math.MaxInt, nil)
	if err != nil {
		return nil, err
	}
	below, err := c.sourceExtents(ctx, off, length, math.MaxInt)
	if err != nil {
		return nil, err
	}
	return union(own, combine(below, runs, func(data, owned bool) bool { return data && !owned })), nil
}
