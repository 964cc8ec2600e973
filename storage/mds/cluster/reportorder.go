package cluster

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// keptProcesses is how many earlier processes of a server are remembered, to recognise their late reports.
const keptProcesses = 8

// reportOrder recognises reports that arrive after a newer one. That happens when a chunkserver times out and sends the
// next report while the first is still in transit, or is waiting for this MDS to lead. After a restart, a late report
// of the previous process would make replicas look as if they had gone back in time.
type reportOrder struct {
	process, number uint64
	earlier         []uint64
}

// isNew reports whether no newer report has come, and notes this one.
func (o *reportOrder) isNew(r *backend.Report) bool {
	switch {
	case r.Process == 0: // an older program
		return true
	case r.Process == o.process:
		if r.Number < o.number {
			return false
		}
	case slices.Contains(o.earlier, r.Process):
		return false
	case o.process != 0:
		o.earlier = append(o.earlier, o.process)
		o.earlier = slices.Clone(o.earlier[max(0, len(o.earlier)-keptProcesses):])
	}
	o.process, o.number = r.Process, r.Number
	return true
}
