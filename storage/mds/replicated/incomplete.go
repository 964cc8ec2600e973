package replicated

import (
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// maxIncomplete bounds the volumes that are reported as problems at a time.
const maxIncomplete = 20

// volumeProblems returns the problems of volumes that a restore has left incomplete. Only the leader reports them, and
// they do not count as its own trouble.
func (m *Member) volumeProblems() []problem.Problem {
	if m.servedTerm.Load() == nil {
		return nil
	}
	found, err := read(m.life, m, incompleteVolumes)
	if err != nil && m.life.Err() == nil {
		m.log.Warn("look for incomplete volumes in the metadata", "err", err)
	}
	return found
}

// incompleteVolumes returns a problem for each active volume of which restored metadata cannot answer all reads.
func incompleteVolumes(tx store.Txn) (found []problem.Problem, _ error) {
	all, err := store.Standings(tx)
	for _, s := range all {
		if s.IncompleteSince.IsZero() || len(found) == maxIncomplete {
			continue
		}
		v, err := store.GetVolume(tx, s.Volume)
		if errors.Is(err, backend.ErrNotFound) || err == nil && v.State != backend.VolumeActive {
			continue
		} else if err != nil {
			return nil, err
		}
		do := "`curve-nbd mds accept-restore` lists what is kept; newer metadata bring it back"
		if s.GivenUp {
			do = "copy out what can be read, or restore a backup of the volume; then `curve-nbd volume rm " + v.Name + "`"
		}
		p := problem.New(problem.VolumeIncomplete, problem.Volume.Named(v.Name), "the restored metadata do not know all data of volume %s", v.Name)
		found = append(found, p.Explained("reads and writes of the unknown parts fail", do).From(s.IncompleteSince))
	}
	return found, err
}
