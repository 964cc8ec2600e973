package remote_test

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/storage/chunkserver"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestClusterHasItsTraits(t *testing.T) {
	t.Run("Snapshots", func(t *testing.T) { testkit.TestSnapshots(t, withCluster) })
	t.Run("Layers", func(t *testing.T) { testkit.TestLayers(t, withCluster) })
	t.Run("Clones", func(t *testing.T) { testkit.TestClones(t, withCluster) })
	t.Run("Replicas", func(t *testing.T) { testkit.TestReplicas(t, withCluster) })
}

// withCluster runs a test on an MDS and three chunkservers, in memory and in virtual time.
func withCluster(t *testing.T, test func(*testing.T, backend.Meta, backend.Chunks)) {
	virtual.Run(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		listen := func() net.Listener {
			l, err := virtual.Listen("127.0.0.1:0")
			must(err)
			return l
		}
		quiet, port := slog.New(slog.DiscardHandler), listen()
		dial := func(client string) (*remote.Meta, *remote.Chunks) {
			meta := dialMeta(t, remote.MetaOptions{Dialer: virtual.Dial}, port.Addr().String())
			chunks := remote.NewChunks(meta, remote.Options{Client: client, Dial: virtual.Dial, Logger: quiet})
			t.Cleanup(func() { _ = chunks.Close() })
			return meta, chunks
		}
		_, keeper := dial("mds")
		m, err := mds.New(store.NewMemory(), mds.Options{
			Log: quiet, LeaseTTL: time.Hour, Snapshots: keeper,
			Cluster: &cluster.Options{Auto: cluster.AutoCopysets{MinServers: 3, Count: 1}},
		})
		must(err)
		m.StartPurger(mds.PurgeOptions{Delete: keeper.Delete})
		server := &metaServer{mds: m, server: mds.NewServer("", func(context.Context) (*mds.MDS, error) { return m, nil }), served: make(chan error, 1)}
		go func() { server.served <- server.server.Serve(port) }()
		t.Cleanup(func() { server.stop(t) })
		for range 3 {
			s, err := chunkserver.Open(crashfs.New(crashfs.Options{}), "/data", chunkserver.Options{
				Topology: m, Listener: listen(), PeerListener: listen(), NoLock: true, Logger: quiet,
				Net: raftnet.Options{Dial: virtual.Dial}, Log: raftlog.Options{SegmentBytes: 1 << 20, Reserve: 1},
				Space: func() (int64, int64, error) { return 100 << 30, 200 << 30, nil },
			})
			must(err)
			t.Cleanup(func() { _ = s.Close() })
			must(s.Start(context.Background()))
		}
		time.Sleep(10 * time.Second) // the copyset is made, and elects a leader
		meta, chunks := dial("test")
		test(t, meta, chunks)
	})
}
