package clusterwatch

import (
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/operate/topology"
)

func TestChanges(t *testing.T) {
	type edit = func(*topology.Status)
	status := func(edits []edit) *topology.Status {
		s := &topology.Status{
			MDS:          []topology.MDS{{ID: "mds2", State: "follower"}},
			Chunkservers: []topology.Chunkserver{{ID: "cs1", State: "online", Leaders: 2}},
		}
		for range 2 {
			s.Copysets = append(s.Copysets, topology.Copyset{Leader: "cs1", Peers: []string{"cs1"}, Replicas: []topology.Replica{{ID: "cs1", State: "ok"}}})
		}
		for _, e := range edits {
			e(s)
		}
		return s
	}
	late := func(s *topology.Status) { s.Chunkservers[0].Late = true }
	moved := func(s *topology.Status) { s.Copysets[0].Leader, s.Copysets[1].Leader = "cs2", "cs3" }
	drains := func(s *topology.Status) { s.Chunkservers[0].State = "unstable" }
	silent := func(s *topology.Status) { s.Chunkservers[0].Silent = true }
	heard := func(s *topology.Status) { s.Chunkservers[0].Since = "2026-01-01T00:00:00Z" }
	restarted := func(s *topology.Status) { s.Chunkservers[0].PID++ }
	mdsDown := func(s *topology.Status) { s.MDS[0].State = down }
	damaged := func(s *topology.Status) { s.Copysets[0].Replicas[0].State = "damaged" }
	copies := func(s *topology.Status) {
		s.Copysets[0].Replicas[0].State, s.Copysets[0].ReadySeconds = "catching-up", 9
	}
	leaves := func(s *topology.Status) { s.Copysets[0].Leaving = []string{"cs4"} }
	for name, c := range map[string]struct {
		before, after []edit
		want          string
	}{
		"idle":            {},
		"planned move":    {nil, []edit{moved}, ""},
		"slow heartbeat":  {nil, []edit{late}, ""},
		"clean stop":      {nil, []edit{drains, moved, late}, ""},
		"crash":           {[]edit{moved}, []edit{moved, late}, "failover"},
		"crash, later":    {[]edit{moved, late}, []edit{moved, late}, ""},
		"quick restart":   {nil, []edit{restarted}, "failover"},
		"down":            {[]edit{moved, late}, []edit{silent, heard}, "server down"},
		"back":            {[]edit{silent, heard}, nil, "server back"},
		"not yet started": {nil, []edit{silent}, ""},
		"started late":    {[]edit{silent}, nil, ""},
		"MDS down":        {nil, []edit{mdsDown}, "server down"},
		"MDS back":        {[]edit{mdsDown}, nil, "server back"},
		"damage":          {nil, []edit{damaged}, "damage"},
		"repair":          {nil, []edit{copies}, "repair begun"},
		"repaired":        {[]edit{copies}, nil, "repair done"},
		"repair cut off":  {[]edit{copies}, []edit{silent}, "repair ended"},
		"rebalancing":     {nil, []edit{copies, leaves}, ""},
	} {
		var got []string
		for _, e := range changes(status(c.before), status(c.after), time.Now()) {
			got = append(got, e.Action)
		}
		if strings.Join(got, ",") != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
