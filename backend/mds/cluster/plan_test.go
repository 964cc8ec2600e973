package cluster

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/mds/schedule"
)

func TestALostBlockDoesNotKeepReplicasFromAServer(t *testing.T) {
	const lost = "copyset 2: " + backend.LostData + ": volume 1; 3 more chunks"
	for trouble, want := range map[string]schedule.State{
		lost:                           schedule.Ready,
		lost + "; " + lost:             schedule.Ready,
		lost + "; " + lost[:15]:        schedule.Ready,
		"":                             schedule.Unwell,
		"disk full; " + lost:           schedule.Unwell,
		lost + "; copyset 3: IO error": schedule.Unwell,
	} {
		if got := serverFor(&backend.ServerInfo{State: backend.ServerUnstable, Trouble: trouble}).State; got != want {
			t.Errorf("%q: state %v, want %v", trouble, got, want)
		}
	}
}
