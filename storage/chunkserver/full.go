package chunkserver

import (
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/docker/go-units"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/copyset"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// spaceEvery is the time between two checks of the free space. usageEvery is that between two
	// sums of the space that the chunks take, for which every chunk file is looked at.
	spaceEvery = 200 * time.Millisecond
	usageEvery = 30 * time.Second

	// A disk counts as full for refusedFull after it has refused a change, whatever space it claims to have.
	refusedFull = time.Second
	// A full disk stays a trouble for fullLingers, which is longer than gateways and the MDS remember that requests
	// have waited. Otherwise the status would show the wait without its cause.
	fullLingers = 6 * time.Second
	// retryGap bounds the time between two tries of a replica that waits for space. It is long, because the replica
	// asks its leader in between.
	retryGap = 30 * time.Second

	// minReserve is the least free space for the log, which every change needs.
	minReserve = 1 << 30
	// reservePart is the share of the disk that is reserved by default.
	reservePart = 1 - backend.NoChanges
)

// spaceGuard refuses changes while the disk is so full that the log might not be written.
type spaceGuard struct {
	*core
	full       atomic.Bool
	logFull    atomic.Bool // the log gets no new segments
	used, free atomic.Int64
	reserved   atomic.Int64
	// refusals is chunkstore.Stats.NoSpace at the last check, and refusedAt when it was last seen to grow. waitedAt
	// is when a replica was last seen to wait because of that.
	refusals            atomic.Int64
	refusedAt, waitedAt atomic.Pointer[time.Time]
	// fullAt is when the disk was last seen full.
	fullAt atomic.Pointer[time.Time]
	// byCopyset is what the chunks of each replica take.
	byCopyset atomic.Pointer[map[backend.CopysetID]int64]
	// withoutSpace are the copysets that are led here, and of which no majority has space.
	withoutSpace atomic.Pointer[map[backend.CopysetID]bool]
}

func (g *spaceGuard) lacksSpace(id backend.CopysetID) bool {
	all := g.withoutSpace.Load()
	return all != nil && (*all)[id]
}

func (g *spaceGuard) usage() (used, free int64) { return g.used.Load(), g.free.Load() }

// usageOf returns what the chunks of a copyset take.
func (g *spaceGuard) usageOf(id backend.CopysetID) int64 {
	if all := g.byCopyset.Load(); all != nil {
		return (*all)[id]
	}
	return 0
}

// diskSpace returns the free and the total space of the data directory's file system.
func (g *spaceGuard) diskSpace() (free, total int64, err error) {
	if g.opts.Space != nil {
		return g.opts.Space()
	}
	space, err := disk.SpaceOf(g.dir.path)
	return space.Free, space.Total, err
}

// reserve returns the free space below which the disk counts as full.
func (g *spaceGuard) reserve(total int64) int64 {
	if g.opts.Reserve > 0 {
		return g.opts.Reserve
	}
	return max(minReserve, int64(reservePart*float64(total)))
}

// runSpaceGuard checks the free space regularly.
func (g *spaceGuard) runSpaceGuard() { g.repeat(spaceEvery, g.checkSpace) }

// runUsage adds up the used space regularly. It has its own goroutine, because it takes long on a large disk, and
// checkSpace must keep running meanwhile.
func (g *spaceGuard) runUsage() {
	g.checkSpace() // used space without any free would be reported as a full disk
	g.repeat(usageEvery, g.sumUsage)
}

// checkSpace checks the free space once, and tells the replicas whether the disk is full.
func (g *spaceGuard) checkSpace() {
	free, total, err := g.diskSpace()
	if err != nil {
		g.log.Warn("cannot read the free space of the disk", "err", err)
		return
	}
	g.free.Store(free)
	g.reserved.Store(g.reserve(total))
	was, limit := g.full.Load(), g.reserve(total)
	if was {
		limit += limit / disk.ReserveHysteresis
	}
	full := g.sinceRefusal() < refusedFull || free < limit || g.raftLog.Full()
	if full {
		g.fullAt.Store(new(time.Now()))
	}
	what := ""
	switch {
	case free < limit:
		what = disk.FullText(free, g.reserve(total)) + "; changes are refused"
	case g.raftLog.Full():
		what = fmt.Sprintf("disk full: %s free, too little for a spare segment of the log; changes are refused", units.BytesSize(float64(free)))
	case full:
		what = fmt.Sprintf("disk full: writes fail although %s are free, perhaps for lack of inodes or quota; changes are refused", units.BytesSize(float64(free)))
	case since(g.fullAt.Load()) < fullLingers:
		what = "disk full until a moment ago; changes are accepted again"
	}
	g.trouble.Report(troubleSpace, ownProblem(problem.DiskFull, "%s", what))
	g.full.Store(full)
	g.logFull.Store(g.raftLog.Full())
	g.raftLog.SaveSpace(full)
	for id, r := range g.replicas.each {
		// Each time, because a replica may have been opened meanwhile.
		r.Full(full || g.lacksSpace(id))
	}
}

// sinceRefusal returns how long ago a change of a chunk has failed for lack of space, or has still waited for it.
func (g *spaceGuard) sinceRefusal() time.Duration {
	if n := g.store.Stats().NoSpace; g.refusals.Swap(n) != n {
		g.refusedAt.Store(new(time.Now()))
		g.waitedAt.Store(new(time.Now()))
	} else if since(g.refusedAt.Load()) < retryGap && g.someReplicaWaits() {
		g.waitedAt.Store(new(time.Now()))
	}
	return since(g.waitedAt.Load())
}

// since takes nil for never.
func since(t *time.Time) time.Duration {
	if t == nil {
		return math.MaxInt64
	}
	return time.Since(*t)
}

func (g *spaceGuard) someReplicaWaits() bool {
	for _, r := range g.replicas.each {
		// Works is optional, because test replicas have none.
		if r, ok := r.(*copyset.Replica); ok && !r.Works() {
			return true
		}
	}
	return false
}

// freeAhead makes the replicas delete what their leaders have deleted, if the log has no space for the entries that say
// so.
func (g *spaceGuard) freeAhead() {
	var leaders map[backend.CopysetID]backend.ServerID
	if g.full.Load() && g.raftLog.Stalled() > g.opts.StallLimit {
		leaders = g.askLeaders(g.life)
	} else if !g.raftLog.Full() {
		return
	}
	for id, r := range g.replicas.each {
		r.FreeAhead(leaders[id])
	}
}

// sumUsage adds up the space that chunks and log take.
func (g *spaceGuard) sumUsage() {
	used, err := g.usageByCopyset()
	if err != nil {
		if g.life.Err() == nil {
			g.log.Warn("cannot add up the space that the chunks take", "err", err)
		}
		return
	}
	sum := g.raftLog.Bytes()
	for _, bytes := range used {
		sum += bytes
	}
	g.byCopyset.Store(&used)
	g.used.Store(sum)
}

// usageByCopyset returns what the chunks of each copyset take, and under 0 those that belong to none.
func (g *spaceGuard) usageByCopyset() (map[backend.CopysetID]int64, error) {
	ids, err := g.store.ChunkIDs(g.life)
	if err != nil {
		return nil, err
	}
	of := make(map[backend.ChunkID]backend.CopysetID, len(ids))
	for id, r := range g.replicas.each {
		for _, chunk := range r.ChunkIDs() {
			of[chunk] = id
		}
	}
	refs := map[backend.CopysetID][]backend.ChunkRef{}
	for _, chunk := range ids {
		refs[of[chunk]] = append(refs[of[chunk]], backend.ChunkRef{ID: chunk, Copyset: of[chunk]})
	}
	used := make(map[backend.CopysetID]int64, len(refs))
	for id, list := range refs {
		if used[id], err = g.store.Usage(g.life, list); err != nil {
			return nil, err
		}
	}
	return used, nil
}
