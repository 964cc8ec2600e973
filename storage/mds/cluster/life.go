package cluster

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/lineage"
)

// maxStarts bounds the starts that a chunkserver sends.
const maxStarts = 1024

func checkLife(l *backend.Life) error {
	if l != nil && (len(l.Starts) == 0 || len(l.Starts) > maxStarts || uint64(len(l.Starts)) > l.Number) {
		return fmt.Errorf("%w: start %d with the numbers of %d: want 1 to %d", backend.ErrInvalid, l.Number, len(l.Starts), maxStarts)
	}
	return nil
}

// isOlder reports whether a data directory lacks the last start that the MDS has recorded for it, and so has gone back
// in time. If that start is older than all that the directory remembers, the directory is trusted: then the MDS was
// restored from a backup.
func isOlder(known store.Server, l *backend.Life) bool {
	if l == nil || l.AsIs || known.StartNumber == 0 {
		return false
	}
	h := lineage.History{Since: l.Number + 1 - uint64(len(l.Starts)), Last: l.Number}
	for i, start := range l.Starts {
		h.Runs = append(h.Runs, lineage.Run{Writer: start, First: h.Since + uint64(i), Last: h.Since + uint64(i)})
	}
	return lineage.Compare(h, lineage.Mark{Index: known.StartNumber, Writer: known.Start}).Action() != lineage.Trust
}

// noteStart records the present start of a server. Older releases do not report it.
func noteStart(record *store.Server, known store.Server, l *backend.Life) {
	record.StartNumber, record.Start = known.StartNumber, known.Start
	if l != nil {
		record.StartNumber, record.Start = l.Number, l.Starts[len(l.Starts)-1]
	}
}

// compare sets outdated if a replica has less than it had before its server restarted. before is its previous report,
// or nil. An applied entry stays in the log whatever restarts or elections follow, so its absence means that the disk
// was reverted. A replica that the MDS has had wiped starts afresh.
//
// Only the state before a restart counts. While a server runs, a report with fewer entries is merely a delayed one,
// which a later report or a survey has overtaken.
func (r *replica) compare(before *replica) {
	r.reached = r.status.Applied
	if before == nil || before.unwanted != 0 {
		return
	}
	r.reached, r.past = max(r.reached, before.reached), before.past
	if r.status.State == backend.ReplicaDamaged {
		return
	}
	// The replica stays outdated until its server reports it as damaged.
	r.outdated = before.outdated || r.status.LogEnd != 0 && r.status.LogEnd <= r.past
}

// noteRestart makes compare check the next reports of a server against what it has reached so far. Call it with mu held
// when the server registers, which it does before its first report.
func (c *Cluster) noteRestart(id backend.ServerID, s *server) {
	for _, copyset := range s.copysets {
		if r := c.reported[copyset][id]; r != nil {
			r.past = r.reached
		}
	}
}
