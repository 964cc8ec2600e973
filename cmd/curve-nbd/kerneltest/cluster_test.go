package kerneltest

import (
	"cmp"
	"context"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/operate/playground/playgroundtest"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// cluster is a playground in the guest. Its files are the host's: the guest's own are
// memory.
type cluster struct {
	t *testing.T
	*playground.Cluster
	mds string // its address
}

func startCluster(t *testing.T) *cluster {
	t.Helper()
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp(here, "cluster")
	if err != nil {
		t.Fatal(err)
	}
	return clusterUp(t, dir, os.Getenv("CURVE_NBD"), playground.Options{Copysets: 3})
}

func clusterUp(t *testing.T, dir, program string, o playground.Options) *cluster {
	t.Helper()
	c := &cluster{t: t, Cluster: &playground.Cluster{Dir: dir, Program: program}}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		if err := c.Purge(ctx, syscall.SIGTERM); err != nil {
			t.Error(err)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), 170*time.Second)
	defer cancel()
	status, err := c.Up(ctx, o)
	if err != nil {
		t.Fatal(err)
	}
	c.mds = status.MDS[0].Address
	return c
}

func (c *cluster) kill(id string) {
	c.t.Helper()
	if err := c.Stop(c.t.Context(), syscall.SIGKILL, id); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) start(id string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	defer cancel()
	if err := c.Start(ctx, id); err != nil {
		c.t.Fatal(err)
	}
}

// awaitLeader waits until the cluster is healthy, and returns the chunkserver that leads
// most.
func (c *cluster) awaitLeader() string {
	c.t.Helper()
	var status topology.Status
	until(c.t, "the cluster is healthy", func() bool {
		var err error
		status, err = playgroundtest.Status(c.t.Context(), c.Cluster)
		return err == nil && len(status.Reasons) == 0
	})
	leader := slices.MaxFunc(status.Chunkservers, func(a, b topology.Chunkserver) int { return cmp.Compare(a.Leaders, b.Leaders) })
	return leader.ID
}

// testExt4OnCluster has D6 of Curve's defects too: a resize by another gateway.
func testExt4OnCluster(t *testing.T) {
	c := startCluster(t)
	ext4Life(t, startGateway(t, "--mds", c.mds), startGateway(t, "--mds", c.mds))
}

// testLeaderKilled: a file system on replicated chunks, and their leader dies.
func testLeaderKilled(t *testing.T) {
	c := startCluster(t)
	g := startGateway(t, "--mds", c.mds)
	dev := g.device("replicated", "128M")
	dir := mount(t, "ext4", dev)
	kills := inForm(2, 24)
	c.killLeaders(kills, startLoad(t, dir, time.Duration(kills)*5*time.Second))
	wantSound(t, dir, dev)
	g.ok("unmap", dev)
}

// killLeaders kills the chunkserver that leads most, every 5 s under a load of that
// length.
func (c *cluster) killLeaders(kills int, l *load) {
	c.t.Helper()
	for range kills {
		begun := time.Now()
		leader := c.awaitLeader()
		c.kill(leader)
		c.start(leader)
		time.Sleep(time.Until(begun.Add(5 * time.Second))) // how often it dies
	}
	l.end()
}

// testNoMDS: open devices need no MDS.
func testNoMDS(t *testing.T) {
	c := startCluster(t)
	g := startGateway(t, "--mds", c.mds)
	dev := g.device("mindless", "128M")
	dir := mount(t, "ext4", dev)
	c.kill("mds1")
	startLoad(t, dir, inForm(3*time.Second, 60*time.Second)).end()
	c.start("mds1")
	wantSound(t, dir, dev)
	g.ok("unmap", dev)
}
