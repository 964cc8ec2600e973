//go:build planted && !race

package simcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/storage/chunkserver"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/mds"
	mdscluster "github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

const (
	dataDir     = "/data"
	mdsPort     = 6700
	reportEvery = 500 * time.Millisecond
	leaseTTL    = 2 * time.Second
)

var mdsHosts = []string{"10.0.2.1", "10.0.2.2", "10.0.2.3"}

func mdsAddress(host string) string { return fmt.Sprintf("%s:%d", host, mdsPort) }

func mdsAddresses() (all []string) {
	for _, host := range mdsHosts {
		all = append(all, mdsAddress(host))
	}
	return all
}

func (m *machine) isMDS() bool { return slices.Contains(mdsHosts, m.host) }

// runChunkserver is the program of a chunkserver.
func (p *process) runChunkserver() error {
	meta, err := remote.DialMeta(mdsAddresses(), remote.MetaOptions{Dialer: p.net.Dial})
	if err != nil {
		return err
	}
	defer meta.Close()
	s, err := chunkserver.Open(p.fs, dataDir, chunkserver.Options{
		Topology: meta, Listener: p.net.Listen(6710), PeerListener: p.net.Listen(6711), NoLock: true, Machine: p.host, Pool: p.pool,
		Local:  localNet{p.net, p.host},
		Net:    raftnet.Options{Dial: p.net.Dial},
		Log:    raftlog.Options{SegmentBytes: p.c.segmentBytes, Reserve: 1},
		Chunks: chunkstore.Options{WriteWorkers: 2, ReadWorkers: 2, FlushWorkers: 1, SyncWorkers: 2, QueueDepth: 16, CleanAfter: p.c.cleanAfter},
		Space:  p.space, Fatal: p.exit, Logger: p.log,

		LogLimit: p.c.logLimit, ReportEvery: reportEvery, HealthyFor: 2 * time.Second,
	})
	if err != nil {
		return err
	}
	defer s.Close() // which fails if its disk is gone
	if err := s.Start(p.life); err != nil {
		return err
	}
	p.serverID.Store(uint32(s.ID()))
	p.listedChunks = s.ListedChunks
	p.serving.Store(true)
	<-p.life.Done()
	return nil
}

func (p *process) space() (free, total int64, err error) {
	free = p.fs.Free()
	if free < 0 {
		free = 100 << 30
	}
	return free, 200 << 30, nil
}

// runMDS is the program of an MDS. Its raft log is on the simulated disk. Its metadata file is a real one, so it
// survives a power cut whole, as bbolt promises, and the process waits until the last one has closed it.
func (p *process) runMDS() error {
	if p.predecessor != nil {
		<-p.predecessor
	}
	if p.life.Err() != nil {
		return nil
	}
	dir := filepath.Join(p.c.tempDir, p.host)
	if err := errors.Join(os.MkdirAll(dir, 0o700), p.fs.MkdirAll(dir)); err != nil {
		return err
	}
	if p.predecessor == nil {
		if err := p.fs.SyncAll(dir); err != nil {
			return err
		}
	}
	terms, scale := new(mds.Terms), int(p.c.timeScale.Load())
	chunks := remote.NewChunks(termResolver{terms, scale}, remote.Options{Client: "mds", Dial: p.net.Dial, Logger: p.log})
	defer chunks.Close()
	terms.Open = func(db store.Store) (*mds.MDS, error) { return p.beginTerm(db, chunks, scale) }
	links, clients := replicated.Split(p.net.Listen(mdsPort))
	o := replicated.Options{
		Address: mdsAddress(p.host), Links: links, Dial: p.net.Dial, Begin: terms.Begin, Failed: p.exit, FS: p.fs, Logger: p.log, TimeScale: scale,
	}
	if p.host != mdsHosts[0] {
		o.Join = mdsAddresses()[:1]
	}
	member, err := replicated.Open(p.life, dir, o)
	if err != nil {
		return errors.Join(err, clients.Close())
	}
	defer member.Close() // which fails if its disk is gone
	terms.Await = member.Await
	server := mds.NewServer(member.Cluster(), terms.Current)
	pb.RegisterMembersServer(server, member.Service())
	p.c.tasks.Go(func() { _ = server.Serve(clients) }) // it fails when the process dies
	p.serving.Store(true)
	<-p.life.Done()
	_ = server.Shutdown(p.life) // it does not wait for the calls
	return nil
}

func (p *process) beginTerm(db store.Store, chunks *remote.Chunks, scale int) (*mds.MDS, error) {
	m, err := mds.New(db, mds.Options{
		TimeScale: scale, LeaseTTL: p.c.leaseTTL, Log: p.log, Chunks: chunks, Snapshots: chunks, Replaced: p.exit,
		Secrets:   mds.SecretOptions{Keys: p.c.keys},
		TakenOver: func(_, _, _ string) { p.c.moves.Add(1) },
		Cluster: &mdscluster.Options{
			UnstableAfter: 3 * reportEvery, OfflineAfter: p.c.offlineAfter, BalanceEvery: 2 * time.Second,
			Auto: mdscluster.AutoCopysets{MinServers: p.c.firstServers, Count: firstCopysets, Replicas: p.c.replicas},
		},
		Survey: func(ctx context.Context, id backend.ServerID) (backend.Report, error) {
			status, err := chunks.ServerStatus(ctx, id)
			return status.ToBackend(), err
		},
	})
	if err == nil {
		m.StartPurger(mds.PurgeOptions{Keep: p.c.recycleKeep, Delete: chunks.Delete})
	}
	return m, err
}

// termResolver finds chunkservers in the MDS of a process, while it leads.
type termResolver struct {
	terms *mds.Terms
	scale int
}

// TimeScale is for timing.Of.
func (r termResolver) TimeScale() int { return r.scale }

func (r termResolver) Server(ctx context.Context, id backend.ServerID) (backend.ServerInfo, error) {
	m, err := r.terms.Current(ctx)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	all, err := m.Servers(ctx)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	if i := slices.IndexFunc(all, func(s backend.ServerInfo) bool { return s.ID == id }); i >= 0 {
		return all[i], nil
	}
	return backend.ServerInfo{}, fmt.Errorf("%w: no %v", backend.ErrNotFound, id)
}

func (r termResolver) Copyset(ctx context.Context, id backend.CopysetID) (backend.Copyset, error) {
	m, err := r.terms.Current(ctx)
	if err != nil {
		return backend.Copyset{}, err
	}
	return m.Copyset(ctx, id)
}
