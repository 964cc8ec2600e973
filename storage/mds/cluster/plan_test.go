package cluster

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/schedule"
)

func TestALostBlockDoesNotKeepReplicasFromAServer(t *testing.T) {
	for only, want := range map[bool]schedule.State{true: schedule.Ready, false: schedule.Unhealthy} {
		if got := serverFor(&backend.ServerInfo{State: backend.ServerUnstable, Trouble: "some", OnlyLostData: only}).State; got != want {
			t.Errorf("only lost data %v: state %v, want %v", only, got, want)
		}
	}
}
