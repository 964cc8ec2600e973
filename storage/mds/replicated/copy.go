package replicated

import (
	"io"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Cluster is the id of the cluster whose metadata this member has.
func (m *Member) Cluster() string { return m.self.Cluster }

// Others are the addresses of all members but this one.
func (m *Member) Others() []string {
	return slices.DeleteFunc(m.Addresses(), func(address string) bool { return address == m.opts.Address })
}

// Addresses are those of all members.
func (m *Member) Addresses() []string {
	return slices.Sorted(maps.Values(m.memberAddresses()))
}

// CopyTo writes the metadata file as it is now: a backup.
func (m *Member) CopyTo(w io.Writer) error {
	return m.view(func(s *store.State) error {
		_, err := s.WriteTo(w)
		return err
	})
}

// restoreTrouble reports a restore that is not accepted yet. Only the leader does so.
func (m *Member) restoreTrouble() (what []backend.Trouble) {
	if m.servedTerm.Load() == nil {
		return nil
	}
	r, err := read(m.life, m, store.GetRestored)
	if r != nil {
		// Suggest a rebuild only if no operator has chosen this restore.
		of, more := "an older copy", ". To get newer metadata back, stop all MDS and use `curve-nbd mds rebuild --before-restore`"
		if r.BackupAt != 0 {
			of, more = "a copy of "+time.Unix(0, r.BackupAt).UTC().Format(time.RFC3339), ""
		}
		text := "the metadata are those of " + of + ": what is newer is kept, but cannot be read, and nothing is purged, before `curve-nbd mds accept-restore`" + more
		what = []backend.Trouble{backend.TroubleOf(ownProblem(problem.MetadataRestored, "%s", text), time.Unix(0, r.At))}
	}
	if err != nil && m.life.Err() == nil {
		m.log.Warn("look for a restore in the metadata", "err", err)
	}
	return what
}

// SetBackupTrouble says why no backup of the metadata was made, "" once there is one.
func (m *Member) SetBackupTrouble(what string) {
	m.trouble.Report("backup", ownProblem(problem.MetadataBackupFailing, "%s", what))
}
