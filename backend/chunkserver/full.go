package chunkserver

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/docker/go-units"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/beat"
	"github.com/opencurve/curve-nbd/backend/disk"
)

const (
	// spaceEvery is the time between two checks of the free space. usageEvery is that between two
	// sums of the space that the chunks take, for which every chunk file is looked at.
	spaceEvery = 200 * time.Millisecond
	usageEvery = 30 * time.Second

	// minReserve is the least free space for the log, which every change needs.
	minReserve = 1 << 30
	// reservePart of the disk is reserved.
	reservePart = 1 - backend.NoChanges
)

// spaceGuard refuses changes while the disk is so full that the log might not be written.
type spaceGuard struct {
	full       atomic.Bool
	logFull    atomic.Bool // the log gets no new segments
	used, free atomic.Int64
	reserved   atomic.Int64
	// replicas is what the chunks of each replica take.
	replicas atomic.Pointer[map[backend.CopysetID]int64]
	// cramped are the copysets that are led here, and of which no majority has space.
	cramped atomic.Pointer[map[backend.CopysetID]bool]
}

func (g *spaceGuard) isCramped(id backend.CopysetID) bool {
	all := g.cramped.Load()
	return all != nil && (*all)[id]
}

func (g *spaceGuard) usage() (used, free int64) { return g.used.Load(), g.free.Load() }

// usageOf returns what the chunks of a copyset take.
func (g *spaceGuard) usageOf(id backend.CopysetID) int64 {
	if all := g.replicas.Load(); all != nil {
		return (*all)[id]
	}
	return 0
}

// diskSpace returns the free and the total space of the data directory's file system.
func (s *Server) diskSpace() (free, total int64, err error) {
	if s.opts.Space != nil {
		return s.opts.Space()
	}
	space, err := disk.SpaceOf(s.dir.path)
	return space.Free, space.Total, err
}

// reserve returns the free space below which the disk counts as full.
func (s *Server) reserve(total int64) int64 {
	if s.opts.Reserve > 0 {
		return s.opts.Reserve
	}
	return max(minReserve, int64(reservePart*float64(total)))
}

// runSpaceGuard checks the free space regularly.
func (s *Server) runSpaceGuard() { s.repeat(spaceEvery, s.checkSpace) }

// runUsage adds up the used space regularly. That takes long on a large disk, which may fill meanwhile.
func (s *Server) runUsage() {
	s.checkSpace() // used space without any free would be reported as a full disk
	s.repeat(usageEvery, s.sumUsage)
}

// repeat does something now, and then regularly until the server ends.
func (s *Server) repeat(every time.Duration, do func()) {
	for {
		do()
		select {
		case <-s.life.Done():
			return
		case <-beat.Next(every):
		}
	}
}

// checkSpace checks the free space once, and tells the replicas whether the disk is full.
func (s *Server) checkSpace() {
	free, total, err := s.diskSpace()
	if err != nil {
		s.log.Warn("cannot read the free space of the disk", "err", err)
		return
	}
	s.space.free.Store(free)
	s.space.reserved.Store(s.reserve(total))
	was, limit := s.space.full.Load(), s.reserve(total)
	if was {
		limit += limit / disk.ReserveHysteresis
	}
	full := free < limit || s.raftLog.Full()
	what := ""
	if free < limit {
		what = disk.FullText(free, s.reserve(total)) + "; changes are refused"
	} else if full {
		what = fmt.Sprintf("disk full: %s free, too little for a spare segment of the log; changes are refused", units.BytesSize(float64(free)))
	}
	s.trouble.Set(troubleSpace, what)
	s.space.full.Store(full)
	s.space.logFull.Store(s.raftLog.Full())
	s.raftLog.SaveSpace(full)
	for _, id := range s.replicas.ids() {
		// Each time, because a replica may have been opened meanwhile.
		if r := s.replicas.get(id); r != nil {
			r.Full(full || s.space.isCramped(id))
		}
	}
}

// freeAhead has the replicas delete what their leaders have deleted, if the log has no space to learn of it.
func (s *Server) freeAhead() {
	var leaders map[backend.CopysetID]backend.ServerID
	if s.space.full.Load() && s.raftLog.Stalled() > s.opts.StallLimit {
		leaders = s.askLeaders(s.life)
	} else if !s.raftLog.Full() {
		return
	}
	for _, id := range s.replicas.ids() {
		if r := s.replicas.get(id); r != nil {
			r.FreeAhead(leaders[id])
		}
	}
}

// sumUsage adds up the space that chunks and log take.
func (s *Server) sumUsage() {
	used, err := s.usageByCopyset()
	if err != nil {
		if s.life.Err() == nil {
			s.log.Warn("cannot add up the space that the chunks take", "err", err)
		}
		return
	}
	sum := s.raftLog.Bytes()
	for _, bytes := range used {
		sum += bytes
	}
	s.space.replicas.Store(&used)
	s.space.used.Store(sum)
}

// usageByCopyset returns what the chunks of each copyset take, and under 0 those that belong to none.
func (s *Server) usageByCopyset() (map[backend.CopysetID]int64, error) {
	ids, err := s.store.ChunkIDs(s.life)
	if err != nil {
		return nil, err
	}
	of := make(map[backend.ChunkID]backend.CopysetID, len(ids))
	for _, id := range s.replicas.ids() {
		if r := s.replicas.get(id); r != nil {
			for _, chunk := range r.ChunkIDs() {
				of[chunk] = id
			}
		}
	}
	refs := map[backend.CopysetID][]backend.ChunkRef{}
	for _, chunk := range ids {
		refs[of[chunk]] = append(refs[of[chunk]], backend.ChunkRef{ID: chunk, Copyset: of[chunk]})
	}
	used := make(map[backend.CopysetID]int64, len(refs))
	for id, list := range refs {
		if used[id], err = s.store.Usage(s.life, list); err != nil {
			return nil, err
		}
	}
	return used, nil
}
