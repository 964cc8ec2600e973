package cluster

import (
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// stray is the last report of a copyset that is newer than restored metadata. They adopt it once its leader reports.
// Until then nobody can list its chunks, which may belong to any volume.
type stray struct {
	server backend.ServerID
	at     time.Time
}

// noteStrays remembers the copysets of a report that have data, and that are not stored but can be adopted.
func (c *Cluster) noteStrays(r *backend.Report) {
	t := c.stored.Load()
	for _, s := range r.Replicas {
		if _, known := t.copyset(s.Copyset); !known && s.NewestChunk != 0 && len(s.Learners) == 0 && s.Copyset <= t.last && !slices.Contains(t.dissolved, s.Copyset) {
			c.strays.Store(s.Copyset, stray{r.Server, c.now()})
		}
	}
}

// CheckCopysetsKnown returns ErrUnreachable while a running chunkserver has data in a copyset that restored metadata
// have not adopted yet.
func (c *Cluster) CheckCopysetsKnown() error {
	for id, last := range c.strays.Range {
		id, last := id.(backend.CopysetID), last.(stray)
		if _, known := c.stored.Load().copyset(id); !known && c.now().Sub(last.at) < c.opts.UnstableAfter {
			return fmt.Errorf("%w: %v on %v is newer than the restored metadata, and its leader has not reported: start its other chunkservers; "+
				"if they are lost for good, stop this one until the restore is accepted", backend.ErrUnreachable, id, last.server)
		}
	}
	return nil
}
