package chunkserver

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// scaleKeeper gives the server the time scale of its cluster. The MDS names it in every answer, but raft's times are
// fixed while raft runs, so a new scale takes effect at the next start. It is stored, because the MDS may be away then.
type scaleKeeper struct {
	*core
	stored scaleRecord
}

type scaleRecord struct {
	// Used is the scale of the promises that this server may have made, and Next the one that the MDS has named last.
	Used timing.Scale `json:"used"`
	Next timing.Scale `json:"next"`
}

func (k *scaleKeeper) load() error {
	k.stored = scaleRecord{1, 1}
	_, err := getRecord(k.fs, k.dir.path, scaleName, &k.stored)
	if errors.Is(err, backend.ErrChecksum) {
		k.log.Warn("the record of the time scale is damaged: the MDS will name it again", "err", err)
		k.stored, err = scaleRecord{timing.MaxScale, 1}, nil
	}
	k.use(k.stored.Next) // for the first calls to the MDS
	return err
}

func (k *scaleKeeper) use(scale timing.Scale) {
	k.scale, k.times, k.peers.scale = scale.Valid(), scale.Copyset(), scale
}

// adopt sets the scale of this run. Call it before raft starts.
func (k *scaleKeeper) adopt() {
	next := k.wanted()
	k.stored.Used.Outwait(next)
	if err := k.store(scaleRecord{next, next}); err != nil {
		k.log.Warn("cannot store the time scale, so it is not raised", "err", err)
	}
	k.use(min(next, k.stored.Used))
	k.opts.StallLimit = k.scale.Stretch(k.opts.StallLimit)
}

func (k *scaleKeeper) wanted() timing.Scale {
	if mds, ok := k.opts.Topology.(interface{ TimeScale() int }); ok && mds.TimeScale() != 0 {
		return timing.Of(mds)
	}
	return k.stored.Next.Valid()
}

func (k *scaleKeeper) store(r scaleRecord) (err error) {
	if r != k.stored {
		if err = putRecord(k.fs, k.dir.path, scaleName, r); err == nil {
			k.stored = r
		}
	}
	return err
}

func (k *scaleKeeper) run() {
	k.repeat(probeEvery, func() { _ = k.store(scaleRecord{k.stored.Used, k.wanted()}) }) // the watchdog reports a disk that fails
}
