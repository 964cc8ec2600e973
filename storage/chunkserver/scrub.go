package chunkserver

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

// scrubLook is the time between two checks whether a replica is due for a scrub.
const scrubLook = time.Minute

// scrubRecord says when each copyset was last scrubbed, in Unix seconds.
type scrubRecord struct {
	At map[backend.CopysetID]int64 `json:"at"`
}

// scrubber has the replicas verify their chunks, regularly and on request.
type scrubber struct {
	*core
	space   *spaceGuard
	version *clusterVersion
	// chunks, damaged and repaired count chunks since the start.
	chunks, damaged, repaired atomic.Int64
}

// run reads and verifies all that is stored here, one replica at a time. Otherwise corruption of data that no client
// reads might be found only when the other replicas are gone.
func (s *scrubber) run() {
	if s.opts.ScrubEvery < 0 {
		return
	}
	var r scrubRecord
	if _, err := getRecord(s.fs, s.dir.path, scrubName, &r); err != nil {
		s.log.Warn("when the replicas were scrubbed is not known: they begin anew", "err", err)
	}
	// owed are the replicas that were not compared with the others at their turn: only a leader can do that.
	owed := map[backend.CopysetID]bool{}
	for range waits.Ticks(s.life, min(scrubLook, s.opts.ScrubEvery/10)) {
		s.comparePending(owed)
		if id := r.due(s.replicas.ids(), time.Now(), s.opts.ScrubEvery); id != 0 && s.scrub(id, owed) {
			r.At[id] = time.Now().Unix()
		} else if id == 0 {
			continue
		}
		if err := putRecord(s.fs, s.dir.path, scrubName, r); err != nil {
			s.log.Warn("cannot note when replicas were scrubbed", "err", err)
		}
	}
}

// due returns the copyset that has waited longest, 0 if none is due. New ones begin at a random moment, so
// that not all of them are due at once. Those that are gone are forgotten.
func (r *scrubRecord) due(here []backend.CopysetID, now time.Time, every time.Duration) (oldest backend.CopysetID) {
	before := r.At
	r.At = make(map[backend.CopysetID]int64, len(here))
	for _, id := range here {
		at, known := before[id]
		if !known || at > now.Unix() { // or the clock was ahead
			at = now.Add(-rand.N(every)).Unix()
		}
		r.At[id] = at
		if now.Sub(time.Unix(at, 0)) >= every && (oldest == 0 || at < r.At[oldest]) {
			oldest = id
		}
	}
	return oldest
}

// scrub makes a replica read and verify its chunks. It returns false if it was interrupted.
func (s *scrubber) scrub(id backend.CopysetID, owed map[backend.CopysetID]bool) bool {
	r := s.replicas.get(id)
	if r == nil {
		return false
	}
	result, _ := s.paced(id, r.Scrub)
	s.chunks.Add(int64(result.Chunks))
	owed[id] = true
	s.comparePending(owed)
	return s.life.Err() == nil
}

// comparePending makes the owed replicas that lead compare their chunks with those of their followers. That finds wrong
// blocks that match their checksums.
func (s *scrubber) comparePending(owed map[backend.CopysetID]bool) {
	for id := range owed {
		switch r := s.replicas.get(id); {
		case r == nil:
			delete(owed, id)
		case r.Status().Leader == s.id():
			if _, err := s.paced(id, r.Compare); !errors.Is(err, backend.ErrNotLeader) {
				delete(owed, id)
			}
		}
	}
}

// scrubPass goes through all chunks of a replica.
type scrubPass func(ctx context.Context, pace func(bytes int64) error) (copyset.ScrubResult, error)

// paced runs a pass at the pace of a scrub, and counts the damage.
func (s *scrubber) paced(id backend.CopysetID, pass scrubPass) (copyset.ScrubResult, error) {
	ctx, cancel := context.WithTimeout(s.life, s.opts.ScrubEvery) // a repair waits for its peers
	defer cancel()
	used, _ := s.space.usage()
	result, err := pass(ctx, chunkstore.ScrubPace(ctx, used, s.opts.ScrubEvery))
	s.damaged.Add(int64(result.Damaged))
	s.repaired.Add(int64(result.Repaired))
	if err != nil && s.life.Err() == nil && !errors.Is(err, backend.ErrNotLeader) || result.Damaged > 0 {
		s.log.Warn("scrubbed a replica", "copyset", uint32(id), "chunks", result.Chunks, "damaged", result.Damaged, "repaired", result.Repaired, "err", err)
	}
	return result, err
}

// verify is a scrub on request: both passes right away, the second one only if the replica leads.
func (s *scrubber) verify(ctx context.Context, r replica, pace func(bytes int64) error) (copyset.ScrubResult, error) {
	result, err := r.Scrub(ctx, pace)
	if err != nil || r.Status().Leader != s.id() {
		return result, err
	}
	compared, err := r.Compare(ctx, pace)
	if errors.Is(err, backend.ErrNotLeader) {
		err = nil // the next leader will do it
	}
	result.Damaged += compared.Damaged
	result.Repaired += compared.Repaired
	return result, err
}

// countMended is copyset.Options.Mended.
func (s *scrubber) countMended() {
	s.damaged.Add(1)
	s.repaired.Add(1)
}
