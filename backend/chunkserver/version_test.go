package chunkserver

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
)

func TestFeaturesAskTheMembersUntilTheClusterHasAVersion(t *testing.T) {
	c := startCluster(t, 3, 1, nil)
	s := c.servers[0]
	eventually(t, "the members", func() bool { return len(s.replicas.get(1).Status().Voters) == 3 })
	members := s.replicas.get(1).Status()
	future := version.Feature{Name: "the future", Since: version.Current}
	eventually(t, "the members to answer", func() bool {
		return s.version.require(version.Reverts, members) == nil && errors.Is(s.version.require(future, members), backend.ErrNotSupported)
	})
	c.kill(2)
	if err := s.version.require(version.Snapshots, members); err != nil {
		t.Errorf("a server that is away prevents snapshots: %v", err)
	}
	if err := s.version.require(version.Reverts, members); !errors.Is(err, backend.ErrNotSupported) {
		t.Errorf("a revert while a server of unknown version is away: %v", err)
	}
	c.mds.edit(func(m *fakeMDS) { m.version = version.Current })
	eventually(t, "the cluster version", func() bool {
		return s.version.require(version.Reverts, members) == nil && s.version.require(future, members) == nil
	})
}
