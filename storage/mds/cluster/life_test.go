package cluster

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestOlderDirectoryIsRecognised(t *testing.T) {
	known := store.Server{StartNumber: 5, Start: 105}
	for _, tc := range []struct {
		name  string
		known store.Server
		life  *backend.Life
		want  bool
	}{
		{"an older program", known, nil, false},
		{"the first start", store.Server{}, &backend.Life{Number: 1, Starts: []uint64{101}}, false},
		{"the same start again", known, &backend.Life{Number: 5, Starts: []uint64{104, 105}}, false},
		{"the next start", known, &backend.Life{Number: 6, Starts: []uint64{104, 105, 106}}, false},
		{"some starts without the MDS", known, &backend.Life{Number: 8, Starts: []uint64{105, 106, 107, 108}}, false},
		{"an MDS restored from an old backup", known, &backend.Life{Number: 80, Starts: []uint64{179, 180}}, false},
		{"a backup from before the last start", known, &backend.Life{Number: 5, Starts: []uint64{104, 205}}, true},
		{"an older backup", known, &backend.Life{Number: 3, Starts: []uint64{102, 203}}, true},
		{"a backup that was started without the MDS", known, &backend.Life{Number: 7, Starts: []uint64{104, 205, 206, 207}}, true},
		{"a directory from before the upgrade", known, &backend.Life{Number: 1, Starts: []uint64{201}}, true},
		{"an older one that is dealt with", known, &backend.Life{Number: 3, Starts: []uint64{102, 203}, AsIs: true}, false},
	} {
		if got := isOlder(tc.known, tc.life); got != tc.want {
			t.Errorf("%s: older %v", tc.name, got)
		}
	}
}

func TestReplicaThatHasGoneBackIsRecognised(t *testing.T) {
	status := func(state backend.ReplicaState, logEnd, applied uint64) backend.ReplicaStatus {
		return backend.ReplicaStatus{State: state, LogEnd: logEnd, Applied: applied}
	}
	for _, tc := range []struct {
		name   string
		before *replica
		now    backend.ReplicaStatus
		want   bool
	}{
		{"new", nil, status(backend.ReplicaOK, 1, 0), false},
		{"restarted: it applies its log again", &replica{reached: 100, past: 100}, status(backend.ReplicaOK, 101, 50), false},
		{"its uncommitted entries were replaced", &replica{reached: 100, past: 100}, status(backend.ReplicaOK, 101, 100), false},
		{"an applied entry is gone", &replica{reached: 100, past: 100}, status(backend.ReplicaOK, 100, 50), true},
		{"an older program", &replica{reached: 100, past: 100}, status(backend.ReplicaOK, 0, 50), false},
		{"a report from before arrives late", &replica{reached: 100, past: 80}, status(backend.ReplicaOK, 95, 94), false},
		{"wiped", &replica{reached: 100, unwanted: 7}, status(backend.ReplicaOK, 1, 0), false},
		{"told, but it has not stopped yet", &replica{reached: 149, past: 149, outdated: true}, status(backend.ReplicaOK, 151, 150), true},
		{"stopped", &replica{reached: 149, past: 149, outdated: true}, status(backend.ReplicaDamaged, 0, 0), false},
	} {
		now := replica{status: tc.now}
		now.compare(tc.before)
		if now.outdated != tc.want {
			t.Errorf("%s: gone back %v", tc.name, now.outdated)
		}
	}
}

func TestWhatAReplicaHadReachedIsNotForgottenAtItsRestart(t *testing.T) {
	before := &replica{}
	for i, st := range []backend.ReplicaStatus{
		{State: backend.ReplicaOK, LogEnd: 101, Applied: 100},
		{State: backend.ReplicaCatchingUp, LogEnd: 101}, // restarted, and nothing is applied yet
		{State: backend.ReplicaDamaged},                 // as it may say while it opens
		{State: backend.ReplicaOK, LogEnd: 90, Applied: 89},
	} {
		now := &replica{status: st}
		if i == 1 {
			before.past = before.reached // the server has registered
		}
		now.compare(before)
		if now.outdated != (i == 3) {
			t.Errorf("report %d: outdated %v", i, now.outdated)
		}
		before = now
	}
}
