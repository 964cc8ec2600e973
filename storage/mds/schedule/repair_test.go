package schedule

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func TestRetiringADeadServerIsARepair(t *testing.T) {
	for dead, want := range map[bool][]Need{false: {Retire}, true: {Repair, Repair}} {
		v := View{Servers: []Server{{ID: 1}, {ID: 2}, {ID: 3, State: Retiring, GivenUp: dead}, {ID: 4}}}
		for id := range backend.CopysetID(4) {
			v.Copysets = append(v.Copysets, Copyset{ID: id + 1, Peers: []backend.ServerID{1, 2, 3}, Leader: backend.ServerID(id%2 + 1)})
		}
		var got []Need
		for _, step := range Plan(v, Policy{Repairs: 2}) {
			got = append(got, step.Need)
		}
		if !slices.Equal(got, want) {
			t.Errorf("dead: %v: the steps are for %v, want %v", dead, got, want)
		}
	}
}
