package cluster_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// wantWarning wants one warning with this text, or none for "".
func wantWarning(t *testing.T, m *mds.MDS, text string) {
	t.Helper()
	if got := m.Notes().Warnings; len(got) != min(len(text), 1) || text != "" && !strings.Contains(got[0], text) {
		t.Errorf("warnings %q, want %q", got, text)
	}
	if got, err := m.LimitWarnings(t.Context()); err != nil || !slices.Equal(got, m.Notes().Warnings) {
		t.Errorf("gateways get the warnings %q, %v, want %q", got, err, text)
	}
}

func TestACopysetNearItsLimitIsNamedAndSpared(t *testing.T) {
	m := newCluster(t, store.NewMemory(), newClock(), cluster.Options{})
	s := registerMany(t, m, 3)
	createCopysets(t, m, 2, 3)
	beat(t, m, report(s[0], backend.ReplicaStatus{Copyset: 2, State: backend.ReplicaOK, StateFill: 0.79}))
	wantWarning(t, m, "")
	beat(t, m, report(s[0], backend.ReplicaStatus{Copyset: 2, State: backend.ReplicaOK, StateFill: 0.8}))
	wantWarning(t, m, "copyset 2 is at 80 %")
	allocate(t, m, openMany(t, m, "v", 1), 0)
	if chunkCounts(t, m)[2] != 0 {
		t.Error("it has got more chunks")
	}
}

func TestMaintenanceWarnsBeforeItsLimit(t *testing.T) {
	m := newCluster(t, store.NewMemory(), newClock(), cluster.Options{})
	for i, s := range registerMany(t, m, 140) {
		if i < 112 {
			wantWarning(t, m, "")
		} else {
			wantWarning(t, m, "of at most 140 chunkservers in maintenance")
		}
		if err := m.Maintain(t.Context(), s.ID, time.Hour); err != nil {
			t.Fatal(err)
		}
	}
}
