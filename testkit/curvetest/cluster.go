// Package curvetest is a CurveBS cluster for tests: an MDS, perhaps a standby, and three chunkservers, in the
// test's process. It works in virtual time too. Its own test holds it against recordings of real servers.
//
// It has the behaviours that a client can get wrong: a list of clients that is no lock, epochs that each
// chunkserver checks by itself and only on arrival, a log between the arrival of a write and its effect, and
// elections of 2 seconds. All replicas share one copy of the data.
package curvetest

import (
	"cmp"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// RootPassword is the password of the user root.
const RootPassword = "root_password"

// The sizes are the defaults of CurveBS.
const (
	blockSize   = 4096
	chunkSize   = 16 << 20
	segmentSize = 1 << 30
	minLength   = 10 << 30
	freeSpace   = 1 << 40
)

const (
	pool = 1
	// Chunkservers are numbered from 0 here, and from 1 on the wire. Copysets are numbered from 1.
	Chunkservers, Copysets = 3, 4
)

// Real returns the MDS of the real cluster that CURVEBS_MDS names as HOST:PORT,..., or nil. Its root must have
// RootPassword. Tests leave volumes there.
func Real() []string {
	return strings.FieldsFunc(os.Getenv("CURVEBS_MDS"), func(r rune) bool { return r == ',' })
}

// RealSnapshotServer returns the address of the real cluster's snapshot server, which CURVEBS_SNAPSHOT_SERVER names.
func RealSnapshotServer() string { return os.Getenv("CURVEBS_SNAPSHOT_SERVER") }

// MDS returns the addresses of the real cluster's MDS, or else those of a cluster that it starts for the test.
func MDS(t testing.TB) []string {
	if real := Real(); len(real) > 0 {
		return real
	}
	return Start(t, Options{}).MDS()
}

// Options of Start.
type Options struct {
	// Standby adds a second MDS.
	Standby bool
	// Release is a version that the table of releases in docs/guide/curvebs.md names, such as "1.2.6"; "" is "2.8".
	// Where new chunks are not cleared, they are full of Stale.
	Release string
	// NoEpochs is the same as the Release "2.3".
	NoEpochs bool
	// SnapshotTime is how long a snapshot waits for the clients of its volume. 0 is the 10 s of a real server.
	SnapshotTime time.Duration
	// Seed chooses the winners of elections, and which unanswered writes of a former leader take effect. With 0,
	// all of them do.
	Seed uint64
}

// Stale is the byte that deleted volumes have left in the files from which new chunks are made.
const Stale = 0xAA

func (o Options) release(t testing.TB) curvepb.Release {
	version := cmp.Or(o.Release, "2.8")
	if o.NoEpochs {
		version = "2.3"
	}
	for _, r := range curvepb.Releases {
		if slices.Contains(strings.Fields(strings.ReplaceAll(r.Name, ",", "")), version) {
			return r
		}
	}
	t.Fatalf("the table of CurveBS releases does not name %q", version)
	return curvepb.Release{}
}

// Cluster is a running cluster. All methods may be called concurrently.
type Cluster struct {
	t       testing.TB
	opts    Options
	release curvepb.Release
	running sync.WaitGroup

	mu        sync.Mutex // guards all below, and all that the servers have
	closed    bool
	random    *rand.Rand
	timers    []*time.Timer
	mds       []*server
	names     namespace
	store     store
	snapshots snapshotServer
}

// Start starts a cluster on loopback addresses, which ends with the test.
func Start(t testing.TB, o Options) *Cluster {
	c := &Cluster{t: t, opts: o, release: o.release(t), random: rand.New(rand.NewPCG(o.Seed, 0))}
	c.mu.Lock()
	defer c.mu.Unlock()
	t.Cleanup(c.close)
	c.names.init(c)
	c.store.init(c)
	c.snapshots.init(c)
	c.mds = []*server{c.newServer(c.names.handlers())}
	if o.Standby {
		c.mds = append(c.mds, c.newServer(c.names.handlers()))
		c.mds[1].kill() // a standby refuses connections
	}
	return c
}

// MDS returns the address of each MDS.
func (c *Cluster) MDS() (addresses []string) {
	for _, s := range c.mds {
		addresses = append(addresses, s.address)
	}
	return addresses
}

// Chunkserver returns the address of a chunkserver.
func (c *Cluster) Chunkserver(i int) string { return c.store.servers[i].address }

func (c *Cluster) close() {
	c.locked(func() {
		c.closed = true
		for _, timer := range c.timers {
			timer.Stop()
		}
		for _, s := range c.mds {
			s.kill()
		}
		for _, s := range c.store.servers {
			s.kill()
		}
	})
	c.snapshots.http.Close()
	c.running.Wait()
}

// locked makes a change, and then does what follows from it for the copysets.
func (c *Cluster) locked(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		change()
		c.store.advance()
	}
}

// after makes a change later. The caller holds mu.
func (c *Cluster) after(d time.Duration, change func()) {
	c.timers = append(c.timers, time.AfterFunc(d, func() { c.locked(change) }))
}
