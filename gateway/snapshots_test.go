package gateway

import (
	"errors"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// plainMeta has no snapshots.
type plainMeta struct{ backend.Meta }

func TestSnapshotsThatTheBackendLacksAreRefusedWithAReason(t *testing.T) {
	g := New(plainMeta{}, nil, Options{})
	_, created := g.CreateSnapshots(t.Context(), []string{"pg@monday"})
	_, listed := g.Snapshots(t.Context(), "")
	_, removed := g.RemoveSnapshot(t.Context(), "pg@monday")
	for what, err := range map[string]error{"create": created, "list": listed, "rm": removed} {
		if !errors.Is(err, backend.ErrNotSupported) || !strings.Contains(err.Error(), "cannot have snapshots") {
			t.Errorf("%s: %v", what, err)
		}
	}
}
