package replicated

import (
	"os"

	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// CutLog drops old entries now.
func (m *Member) CutLog() error { return m.node.Snapshot() }

// Pulls counts how often the file was pulled.
func (m *Member) Pulls() int64 { return m.pulls.Load() }

// CopyState writes a copy of the file to path.
func (m *Member) CopyState(path string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return m.view(func(s *store.State) error {
		_, err := s.WriteTo(f)
		return err
	})
}

// AskAgain asks the others whether this is still a member.
func (m *Member) AskAgain() error { return m.askAgain() }
