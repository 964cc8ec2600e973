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

// isOlder says whether a data directory lacks the start of it that the MDS knows. If the directory
// has forgotten a start so long ago, the MDS is the one that is old: it was restored from a backup.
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

// noteStart records the present start of a server. An older program does not tell it.
func noteStart(record *store.Server, known store.Server, l *backend.Life) {
	record.StartNumber, record.Start = known.StartNumber, known.Start
	if l != nil {
		record.StartNumber, record.Start = l.Number, l.Starts[len(l.Starts)-1]
	}
}

// compare looks whether a replica has less than it had before its server was started; before is its last
// report, nil for none. What it has applied is in its log for good: neither a restart nor another leader
// takes that away. A replica that the MDS had wiped begins anew.
//
// While a server runs, a report with less is only an older one: it has waited for an MDS that hung, or
// that was being elected, and a later one or a survey was faster.
func (r *replica) compare(before *replica) {
	r.reached = r.status.Applied
	if before == nil || before.unwanted != 0 {
		return
	}
	r.reached, r.past = max(r.reached, before.reached), before.past
	if r.status.State == backend.ReplicaDamaged {
		return
	}
	// Until the server says that it counts as damaged, the answer stays the same.
	r.outdated = before.outdated || r.status.LogEnd != 0 && r.status.LogEnd <= r.past
}

// noteRestart has the next reports of a server compared with those so far. Call it with mu held, when the
// server registers: it does so before its first report.
func (c *Cluster) noteRestart(id backend.ServerID, s *server) {
	for _, copyset := range s.copysets {
		if r := c.reported[copyset][id]; r != nil {
			r.past = r.reached
		}
	}
}
