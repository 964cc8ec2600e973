//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/storekey"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

const (
	firstCopysets = 2
	operatorHost  = "10.0.3.1"
)

// cluster is one run of the simulation.
type cluster struct {
	// timeScale is given to each MDS that starts.
	timeScale atomic.Int32
	seed      uint64
	bug       bug
	settings
	net *virtual.Network
	// tempDir has the metadata files of the MDS, which are the only files that are not simulated.
	tempDir string
	// mds and servers are the machines of the MDS and of the chunkservers. Only the nemesis changes and uses them.
	mds, servers []*machine
	gateways     [2]atomic.Pointer[gateway]
	// meta and operator reach the MDS and the chunkservers from a host without faults.
	meta     *remote.Meta
	operator *remote.Chunks
	log      *slog.Logger
	record   record
	refusals refusals
	// preempting: goroutines of raft are delayed at random.
	preempting atomic.Bool
	// standstill, unless nil, is the next planned delay of a goroutine of raft. The goroutine sets it back to nil.
	standstill atomic.Pointer[standstill]
	// filled: a disk has been full, so a request may fail for lack of space.
	filled atomic.Bool
	// moves counts how often a gateway has taken a volume from another.
	moves atomic.Int64
	// detached has the ids of the clones that have no source any more.
	detached sync.Map
	// movingLoad is the load, once it moves between the pools.
	movingLoad atomic.Pointer[load]
	// life ends with the run. tasks are all goroutines of the simulation itself.
	life  context.Context
	end   context.CancelFunc
	tasks sync.WaitGroup

	// mu guards the fields below.
	mu         sync.Mutex
	rnd        *rand.Rand
	text       bytes.Buffer
	violations []string
}

// settings are what the seed chooses before the cluster starts.
type settings struct {
	firstServers           int
	logLimit, segmentBytes int64
	offlineAfter, leaseTTL time.Duration
	// cleanAfter is how long a chunk file keeps its dirty mark.
	cleanAfter time.Duration
	// oldZeroing: gateways omit FlagClone from a zeroing without a hole on a clone that has no source any more, as
	// release 3 does. The copysets must heal what that leaves.
	oldZeroing bool
	// pooled says that the cluster has a second pool.
	pooled bool
	// keys is nil unless all volumes are encrypted.
	keys *storekey.Ring
	// mdsCount and replicas are 3, unless a test needs no faults. recycleKeep is mds.PurgeOptions.Keep.
	mdsCount, replicas int
	recycleKeep        time.Duration
}

func newCluster(seed uint64, planted bug, tempDir string) *cluster {
	c := &cluster{seed: seed, bug: planted, tempDir: tempDir, net: virtual.NewNetwork(seed), rnd: rand.New(rand.NewPCG(seed, 1))}
	c.life, c.end = context.WithCancel(context.Background())
	c.log = slog.New(slog.NewTextHandler(c, &slog.HandlerOptions{Level: *logLevel}))
	c.record.init()
	c.settings = settings{
		firstServers: pick(c, 3, 3, 3, 4, 5), logLimit: pick(c, int64(128<<10), 256<<10, 2<<20, 64<<20), segmentBytes: 1 << 20,
		offlineAfter: pick(c, 2*time.Second, time.Hour), cleanAfter: pick(c, time.Second, 30*time.Second), oldZeroing: c.oneIn(2),
		leaseTTL: leaseTTL, mdsCount: len(mdsHosts), replicas: 3, recycleKeep: mds.PurgeAtOnce,
	}
	return c
}

// encrypt makes all volumes of the run encrypted. Call it before start.
func (c *cluster) encrypt() { c.keys = storekey.Load(filepath.Join(c.tempDir, storekey.FileName)) }

// start starts all machines.
func (c *cluster) start() (err error) {
	c.log.Info("SETTINGS", "are", fmt.Sprintf("%+v", c.settings))
	net := c.net.Start(operatorHost)
	if c.meta, err = remote.DialMeta(mdsAddresses(), remote.MetaOptions{Dialer: net.Dial}); err != nil {
		return err
	}
	c.operator = remote.NewChunks(c.meta, remote.Options{Client: "operator", Dial: net.Dial, Logger: c.log})
	for i := range c.gateways {
		c.startGateway(i)
	}
	for _, host := range mdsHosts[:c.mdsCount] {
		m := c.newMachine(host, "", (*process).runMDS)
		c.mds = append(c.mds, m)
		if err := c.await("an MDS starts", m.serves); err != nil {
			return err
		}
	}
	if err := c.await("all MDS vote", c.mdsSettled); err != nil {
		return err
	}
	if c.keys != nil {
		if _, err := testkit.ExportKeys(c.life, c.meta, false); err != nil {
			return err
		}
		if _, err := c.meta.RequireEncryption(c.life, "", true); err != nil {
			return err
		}
	}
	for range c.firstServers {
		if err := c.await("a chunkserver starts", c.addServer("").serves); err != nil {
			return err
		}
	}
	return nil
}

func serverHost(i int) string { return fmt.Sprintf("10.0.0.%d", i+1) }

func (c *cluster) addServer(pool string) *machine {
	m := c.newMachine(serverHost(len(c.servers)), pool, (*process).runChunkserver)
	c.servers = append(c.servers, m)
	return m
}

// machines returns those of the chunkservers and of the MDS.
func (c *cluster) machines() []*machine { return slices.Concat(c.servers, c.mds) }

// server returns the machine of a chunkserver, or nil.
func (c *cluster) server(id backend.ServerID) *machine {
	for _, m := range c.servers {
		if m.id() == id && id != 0 {
			return m
		}
	}
	return nil
}

// close ends all goroutines of the run.
func (c *cluster) close() {
	c.end()
	for i := range c.gateways {
		c.gateways[i].Load().crash()
	}
	for _, m := range c.machines() {
		m.stop(false)
	}
	_, _ = c.operator.Close(), c.meta.Close() // they reach nobody
	c.tasks.Wait()
}

// settleTime bounds every wait in a cluster without faults.
const settleTime = 2 * time.Minute

// await waits until a condition holds, unless the run has failed. Unlike package poll it backs off, because most
// conditions make calls in the simulated cluster, which cost real time.
func (c *cluster) await(what string, holds func() bool) error {
	for end, pause := time.Now().Add(settleTime), 10*time.Millisecond; !holds(); pause = min(2*pause, 200*time.Millisecond) {
		if c.failed() {
			return errViolated
		}
		if time.Now().After(end) {
			return fmt.Errorf("not within %v: %s", settleTime, what)
		}
		time.Sleep(pause)
	}
	return nil
}

// sleep says whether the run goes on afterwards.
func (c *cluster) sleep(d time.Duration) bool {
	time.Sleep(d)
	return c.life.Err() == nil
}

// Write collects the logs of all servers.
func (c *cluster) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if *follow {
		fmt.Print(string(p))
	}
	return c.text.Write(p)
}

// violate records a broken invariant.
func (c *cluster) violate(format string, args ...any) {
	if c.life.Err() != nil {
		return
	}
	what := fmt.Sprintf(format, args...)
	c.log.Error("VIOLATION: " + what)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.violations = append(c.violations, what)
}

func (c *cluster) failed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.violations) > 0
}

// below returns a random number in [0, n).
func below[T ~int | ~int64](c *cluster, n T) T {
	c.mu.Lock()
	defer c.mu.Unlock()
	return T(c.rnd.Int64N(int64(n)))
}

func pick[T any](c *cluster, from ...T) T { return from[below(c, len(from))] }

func (c *cluster) oneIn(n int) bool { return below(c, n) == 0 }

// noise returns random bytes.
func (c *cluster) noise(length int64) []byte {
	var seed [32]byte
	copy(seed[:], fmt.Sprint(below(c, int64(1)<<62)))
	data := make([]byte, length)
	_, _ = rand.NewChaCha8(seed).Read(data) // it never fails
	return data
}
