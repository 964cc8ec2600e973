//go:build planted && !race

package simcluster

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

var attachSeeds = flag.Uint64("attachments", 200, "how many seeds the model test of attachments runs, from -first on")

// Three gateways serve random clients of one volume, through crashes, replacements, partitions and work on the volume.
// No outdated client may write, no read may give a wrong byte, and nobody may be fenced without need. Every fourth seed
// runs on the fake of CurveBS.
func TestAttachmentsKeepTheirRules(t *testing.T) {
	seeds := *attachSeeds
	if testing.Short() {
		seeds = 1
	}
	for seed := *firstSeed; seed < *firstSeed+seeds; seed++ {
		if err := runAttachments(t, seed); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
}

func TestModelOfAttachmentsFindsPlantedBugs(t *testing.T) {
	tier.SkipQuick(t)
	defer attach.NoBug.Plant()
	for bug, want := range map[attach.Bug]error{
		attach.TrustOnCurveBS: errOutdatedWrite, attach.FenceUnwritten: errNeedlessFence, attach.OverlookStandby: errUnguarded,
		attach.TrustLateWrites: errLateWrite,
	} {
		bug.Plant()
		seed := uint64(1)
		for ; seed <= 200 && !errors.Is(runAttachments(t, seed), want); seed++ {
		}
		t.Logf("%q is found with seed %d", want, seed)
		if seed > 200 {
			t.Errorf("no seed has found %q", want)
		}
	}
}

// The gateway itself raises the epoch after a write that a chunkserver has not answered.
func TestDeviceOnCurveBSIsNotOutdatedByItsOwnEpochs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		at := newCurveSite(t)
		err := withStory(1, at, func(s *story) error {
			o := s.outposts[0]
			device := &actor{role: roles[0], at: o}
			s.actors = []*actor{device}
			err := cmp.Or(s.connect(device), s.writeOne(o))
			for i := range curvetest.Chunkservers {
				at.cluster.Blackhole(i)
			}
			if err = cmp.Or(err, s.send(device.handle, backend.OpWrite, 0, make([]byte, blockBytes))()); err != nil {
				return err
			}
			if v, err := o.meta.Volume(o.life, "v"); v.Epoch <= device.handle.Epoch() {
				return fmt.Errorf("the epoch has not risen (%v)", err)
			}
			return cmp.Or(s.crash(o), s.outwait(o), s.connect(device), s.writeOne(o))
		})
		if err != nil {
			t.Error(err)
		}
	})
}

func runAttachments(t *testing.T, seed uint64) (err error) {
	planted.Simulate()
	virtual.Run(t, func(t *testing.T) {
		tell := tellStory
		if seed%5 == 0 {
			tell = tellPathStory
		}
		if seed%4 == 0 {
			err = tell(seed, newCurveSite(t))
			return
		}
		n := &nemesis{cluster: newCluster(seed, "", t.TempDir()), copysets: firstCopysets}
		n.firstServers, n.offlineAfter = 3, time.Hour
		defer n.close()
		if err = n.startSettled(); err == nil {
			err = n.addPool()
		}
		if err == nil {
			err = tell(seed, clusterSite{n})
		}
	})
	return err
}

// site is a backend with the hosts of three gateways.
type site interface {
	// connect starts a process on a host. After kill, it reaches nobody.
	connect(host int) (meta backend.Meta, chunks backend.Chunks, kill func(), err error)
	// cut keeps a host from reaching any server.
	cut(host int) (heal func())
	// failMDS has another MDS take over, which knows nothing of the gateways.
	failMDS()
	// forgetsAfter is the time after which a silent gateway has no rights any more.
	forgetsAfter() time.Duration
}

func attachHost(i int) string { return fmt.Sprintf("10.0.5.%d", i+1) }

type clusterSite struct{ *nemesis }

func (s clusterSite) connect(host int) (backend.Meta, backend.Chunks, func(), error) {
	p := s.net.Start(attachHost(host))
	meta, err := remote.DialMeta(mdsAddresses(), remote.MetaOptions{Dialer: p.Dial})
	if err != nil {
		return nil, nil, nil, err
	}
	return meta, remote.NewChunks(meta, remote.Options{Client: attachHost(host), Dial: p.Dial, Logger: s.log}), p.Kill, nil
}

func (s clusterSite) cut(host int) func() {
	var heals []func()
	for _, m := range s.machines() {
		heals = append(heals, s.net.Block(attachHost(host), m.host), s.net.Block(m.host, attachHost(host)))
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}

func (s clusterSite) failMDS() {
	if m := s.record.leader(mdsGroup); m != nil && s.mdsSettled() {
		s.inject(kill, m, 50*time.Millisecond)
		s.wait(100 * time.Millisecond)
	}
}

func (s clusterSite) forgetsAfter() time.Duration { return 2*s.leaseTTL + time.Second }

// curveSite has gateways that share nothing but CurveBS. Each keeps its records on its own host.
type curveSite struct {
	cluster *curvetest.Cluster
	records [3]backend.RecordStore

	mu    sync.Mutex // guards all below
	isCut [3]bool
	conns [3][]net.Conn
}

func newCurveSite(t *testing.T) *curveSite {
	s := &curveSite{cluster: curvetest.Start(t, curvetest.Options{})}
	for i := range s.records {
		m, err := mds.New(store.NewMemory(), mds.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = m.Close() })
		s.records[i] = m
	}
	return s
}

func (s *curveSite) connect(host int) (backend.Meta, backend.Chunks, func(), error) {
	life, die := context.WithCancel(context.Background())
	kill := func() {
		die()
		s.cut(host)()
	}
	c, err := curvebs.Connect(life, curvebs.Options{
		MDS: s.cluster.MDS(), User: curvebs.Root, Password: curvetest.RootPassword, Owner: attachHost(host), Records: mortalRecords{s.records[host], life},
		Dial: func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := virtual.Dial(ctx, address)
			s.mu.Lock()
			defer s.mu.Unlock()
			if err != nil {
				return nil, err
			} else if s.isCut[host] || life.Err() != nil {
				return nil, errors.Join(syscall.ENETUNREACH, conn.Close())
			}
			s.conns[host] = append(s.conns[host], conn)
			return conn, nil
		},
	})
	if err != nil {
		return nil, nil, kill, err
	}
	return c.Meta(), c.Chunks(), kill, nil
}

func (s *curveSite) cut(host int) func() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, conn := range s.conns[host] {
		_ = conn.Close()
	}
	s.isCut[host], s.conns[host] = true, nil
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.isCut[host] = false
	}
}

func (s *curveSite) failMDS() {
	s.cluster.FailMDS(false)
	time.Sleep(3 * curvebs.MDSFailover)
}

func (s *curveSite) forgetsAfter() time.Duration { return time.Minute }

// mortalRecords keeps a process that has crashed from changing the records of its host.
type mortalRecords struct {
	backend.RecordStore
	life context.Context
}

func (r mortalRecords) PutRecord(_ context.Context, key string, data []byte, version uint64) (uint64, error) {
	return r.RecordStore.PutRecord(r.life, key, data, version)
}

func (r mortalRecords) DeleteRecord(_ context.Context, key string, version uint64) error {
	return r.RecordStore.DeleteRecord(r.life, key, version)
}
