package main

import (
	"slices"
	"testing"
)

func TestServersThatAreLeftOutDoNotRunBesideTheOthers(t *testing.T) {
	var stopped []string
	var servers []*server
	for _, name := range []string{"curve 100", "ceph", "curve 6"} {
		servers = append(servers, &server{name: name, down: func() { stopped = append(stopped, name) }})
	}
	kept := keepServers(servers, func(s *server) bool { return config{server: "100"}.wants(s.name) })
	if !slices.Equal(kept, servers[:1]) || !slices.Equal(stopped, []string{"ceph", "curve 6"}) {
		t.Errorf("%d servers are kept, and %q are stopped", len(kept), stopped)
	}
}
