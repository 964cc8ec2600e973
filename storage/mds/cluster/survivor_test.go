package cluster

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestSurvivorHasTheLongestLogOfThoseThatAreWell(t *testing.T) {
	well := func(logEnd, reached uint64) *replica {
		return &replica{status: backend.ReplicaStatus{State: backend.ReplicaOK, LogEnd: logEnd}, reached: reached}
	}
	voter := func(logEnd, reached uint64, voters ...backend.ServerID) *replica {
		r := well(logEnd, reached)
		r.status.Voters = voters
		return r
	}
	damaged := &replica{status: backend.ReplicaStatus{State: backend.ReplicaDamaged}, reached: 90}
	torn := well(50, 49)
	torn.status.AwaitsVoter = true
	old := well(60, 90)
	old.outdated = true
	record := store.Copyset{ID: 1, Peers: []backend.ServerID{1, 2, 3}, Started: true}
	for _, tc := range []struct {
		name   string
		alive  []backend.ServerID
		rs     replicas
		record func(c *store.Copyset)
		want   backend.Recovery
	}{
		{"two are dead", []backend.ServerID{3}, replicas{1: well(100, 99), 2: well(98, 97), 3: well(95, 94)}, nil,
			backend.Recovery{Survivor: 3, Lost: []backend.ServerID{1, 2}, Has: 94, Known: 99}},
		{"the MDS has never heard of the dead", []backend.ServerID{2}, replicas{2: well(98, 97)}, nil,
			backend.Recovery{Survivor: 2, Lost: []backend.ServerID{1, 3}, Has: 97, Known: 97}},
		{"one is dead, one damaged", []backend.ServerID{1, 2}, replicas{1: damaged, 2: well(91, 90), 3: well(91, 90)}, nil,
			backend.Recovery{Survivor: 2, Lost: []backend.ServerID{1, 3}, Has: 90, Known: 90}},
		{"five replicas", []backend.ServerID{1, 2}, replicas{1: well(50, 49), 2: well(51, 50)},
			func(c *store.Copyset) { c.Peers = []backend.ServerID{1, 2, 3, 4, 5} },
			backend.Recovery{Survivor: 2, Lost: []backend.ServerID{1, 3, 4, 5}, Has: 50, Known: 50}},
		{"a former member still has a vote", []backend.ServerID{1, 2}, replicas{1: voter(50, 49, 1, 2, 3, 9), 2: voter(51, 50, 1, 2, 3, 9)}, nil,
			backend.Recovery{Survivor: 2, Lost: []backend.ServerID{1, 3, 9}, Has: 50, Known: 50}},
		{"an empty one was to replace the first that died", []backend.ServerID{1, 2}, replicas{1: voter(50, 49, 1, 3, 9), 2: well(1, 0)}, nil,
			backend.Recovery{Survivor: 1, Lost: []backend.ServerID{3, 9}, Has: 49, Known: 49}},
		{"the one that is left was to leave", []backend.ServerID{3, 9}, replicas{9: voter(50, 49, 1, 2, 9), 3: well(1, 0)}, nil,
			backend.Recovery{Survivor: 9, Lost: []backend.ServerID{1, 2}, Has: 49, Known: 49}},
		{"half a copy has no vote", []backend.ServerID{1, 2}, replicas{1: voter(50, 49, 1, 3, 9), 2: well(20, 19)}, nil,
			backend.Recovery{Survivor: 1, Lost: []backend.ServerID{2, 3, 9}, Has: 49, Known: 49}},
		{"a majority with one that was to leave", []backend.ServerID{1, 9}, replicas{1: voter(50, 49, 1, 2, 9), 9: voter(50, 49, 1, 2, 9)}, nil, backend.Recovery{}},
		{"one has lost the end of its log", []backend.ServerID{1, 2}, replicas{1: torn, 2: well(51, 50)}, nil,
			backend.Recovery{Survivor: 2, Lost: []backend.ServerID{1, 3}, Has: 50, Known: 50}},
		{"a majority is well", []backend.ServerID{1, 2}, replicas{1: well(50, 49), 2: well(51, 50)}, nil, backend.Recovery{}},
		{"only the MDS misses the leader", []backend.ServerID{1}, replicas{1: reported(2, 3, 5, 1, 2, 3)}, nil, backend.Recovery{}},
		{"all are dead", nil, replicas{1: well(50, 49)}, nil, backend.Recovery{}},
		{"the one that is left is from a backup", []backend.ServerID{1}, replicas{1: old}, nil, backend.Recovery{}},
		{"the one that is left was given up before", []backend.ServerID{1}, replicas{1: well(50, 49)},
			func(c *store.Copyset) { c.Lost = []backend.ServerID{1} }, backend.Recovery{}},
		{"two founders of a new copyset are dead", []backend.ServerID{1}, replicas{1: well(2, 0)}, func(c *store.Copyset) { c.Started = false },
			backend.Recovery{Survivor: 1, Lost: []backend.ServerID{2, 3}, Has: 1}},
		{"a new copyset", []backend.ServerID{1, 2, 3}, replicas{1: well(50, 49)}, func(c *store.Copyset) { c.Started = false }, backend.Recovery{}},
	} {
		c := record
		if tc.record != nil {
			tc.record(&c)
		}
		got, err := tc.rs.recovery(c, func(id backend.ServerID) bool { return slices.Contains(tc.alive, id) })
		if tc.want.Survivor == 0 {
			if !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("%s: %+v, %v", tc.name, got, err)
			}
			continue
		}
		if err != nil || !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: %+v, %v", tc.name, got, err)
		}
	}
}

func TestRecoveryEndsWithWhatTheServersReport(t *testing.T) {
	record := store.Copyset{ID: 1, Peers: []backend.ServerID{1, 2, 3}, Started: true, Survivor: 3, Lost: []backend.ServerID{1, 2}}
	report := func(id backend.ServerID, st ...backend.ReplicaStatus) *backend.Report {
		return &backend.Report{Server: id, Replicas: st}
	}
	for _, step := range []struct {
		name     string
		report   *backend.Report
		survivor backend.ServerID
		lost     int
	}{
		{"the survivor still has its old peers", report(3, backend.ReplicaStatus{Copyset: 1, Voters: []backend.ServerID{1, 2, 3}}), 3, 2},
		{"a lost replica is back", report(1, backend.ReplicaStatus{Copyset: 1, LogEnd: 90, State: backend.ReplicaOK}), 3, 2},
		{"the survivor leads", report(3, backend.ReplicaStatus{Copyset: 1, Leader: 3, Voters: []backend.ServerID{3}, Learners: []backend.ServerID{1}}), 0, 2},
		{"the lost one counts as damaged", report(1, backend.ReplicaStatus{Copyset: 1, State: backend.ReplicaDamaged}), 0, 1},
		{"the other one has a new disk", report(2), 0, 0},
	} {
		next, changed := afterReport(record, step.report)
		if next.Survivor != step.survivor || len(next.Lost) != step.lost || changed != !reflect.DeepEqual(next, record) {
			t.Errorf("%s: survivor %v, lost %v, changed %v", step.name, next.Survivor, next.Lost, changed)
		}
		record = next
	}
}
