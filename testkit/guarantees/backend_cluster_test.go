package guarantees

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/storage/chunkserver"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// otherPool is where volumes move to.
const otherPool = "other"

const leaseTime = 10 * time.Minute

// ownCluster has an MDS, three chunkservers with one copyset in the default pool, and a fourth in otherPool.
type ownCluster struct {
	t       *testing.T
	mds     *mds.MDS
	address string
	// servers are in the order of their ids, which begin at 1.
	servers []chunkHost
	// ahead is by how many nanoseconds the clock of the MDS is ahead.
	ahead atomic.Int64
}

type chunkHost struct {
	dir string
	end func()
}

func startCluster(t *testing.T) storage {
	port := listenTCP(t)
	c := &ownCluster{t: t, address: port.Addr().String()}
	own, err := c.connect(t.Context(), "mds")
	must(t, err)
	t.Cleanup(own.close)
	keeper := own.chunks.(*remote.Chunks)
	// Nothing expires by itself, however slow the machine is.
	c.mds, err = mds.New(store.NewMemory(), mds.Options{
		Log: quiet, LeaseTTL: leaseTime, Now: c.now, Snapshots: keeper, Chunks: keeper,
		Secrets: mds.SecretOptions{Keys: storekey.Load(filepath.Join(t.TempDir(), storekey.FileName))},
		Cluster: &cluster.Options{UnstableAfter: time.Hour, OfflineAfter: 2 * time.Hour, BalanceEvery: -1, Auto: cluster.AutoCopysets{MinServers: 3, Count: 1}},
	})
	must(t, err)
	c.mds.StartPurger(mds.PurgeOptions{Delete: keeper.Delete})
	service := mds.NewServer("", func(context.Context) (*mds.MDS, error) { return c.mds, nil })
	go service.Serve(port)
	t.Cleanup(func() { must(t, errors.Join(service.Shutdown(context.Background()), c.mds.Close())) })
	must(t, c.mds.CreatePool(t.Context(), backend.Pool{Name: otherPool, Replicas: 1, Domain: backend.DomainDisk}))
	for _, pool := range of("", "", "", otherPool) {
		c.addServer(pool)
	}
	c.leader()
	return c
}

func (c *ownCluster) addServer(pool string) {
	dir := c.t.TempDir()
	s, err := chunkserver.Open(disk.OS(), dir, chunkserver.Options{
		Topology: c.mds, Pool: pool, Listener: listenTCP(c.t), PeerListener: listenTCP(c.t), Logger: quiet,
		ReportEvery: 250 * time.Millisecond, StallLimit: time.Hour, ScrubEvery: -1, Log: raftlog.Options{SegmentBytes: 1 << 20, Reserve: 1},
		Space: func() (int64, int64, error) { return 100 << 30, 200 << 30, nil },
	})
	must(c.t, err)
	end := sync.OnceFunc(func() { s.Close() })
	c.t.Cleanup(end)
	must(c.t, s.Start(c.t.Context()))
	c.servers = append(c.servers, chunkHost{dir, end})
}

// leader waits until both pools have a leader, and returns that of the default pool.
func (c *ownCluster) leader() (leader chunkHost) {
	eventually(c.t, func() error {
		all, err := c.mds.Copysets(c.t.Context())
		if err != nil || len(all) != 2 || all[0].Leader == 0 || all[1].Leader == 0 {
			return fmt.Errorf("the copysets are %+v, with error %v", all, err)
		}
		leader = c.servers[min(all[0].Leader, all[1].Leader)-1]
		return nil
	})
	return leader
}

func (c *ownCluster) connect(_ context.Context, owner string) (*link, error) {
	var wire cable
	meta, err := remote.DialMeta(of(c.address), remote.MetaOptions{Dialer: wire.dial})
	if err != nil {
		return nil, err
	}
	chunks := remote.NewChunks(meta, remote.Options{Client: owner, Dial: wire.dial, Logger: quiet})
	return wire.link(meta, chunks, func() {
		chunks.Close()
		meta.Close()
	}), nil
}

func (c *ownCluster) now() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) }

func (c *ownCluster) expireLeases() { c.ahead.Add(int64(2 * leaseTime)) }

func (c *ownCluster) endLeader() { c.leader().end() }

func (c *ownCluster) chunkDir() string { return filepath.Join(c.leader().dir, "chunks") }
