// Package store opens the backend of a gateway: a data directory, memory, a cluster or a CurveBS cluster.
//
// Open returns once the backend has answered, and fails within a bounded time if it does not.
package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

const (
	// startTimeout is how long a gateway that starts waits for an MDS that accepts connections, but does not answer
	// yet: it may be busy, or about to lead.
	startTimeout = 30 * time.Second
	// joinTimeout is how long it waits for its first certificate.
	joinTimeout = 5 * time.Second
	// sayAfter is how long it waits before it logs that it is waiting.
	sayAfter = time.Second
)

// Config selects a backend. Of CurveBS, MDS, Memory and DataDir, the first that is set has the volumes. CurveBS cannot
// store records, such as iSCSI targets, so these are in MDS or DataDir.
type Config struct {
	CurveBS *curvebs.Options // Open sets its Owner, Log and Records
	MDS     []string         // HOST:PORT
	Memory  bool
	DataDir string

	// Owner names this gateway to other gateways of a cluster.
	Owner string
	// ChooseOwner, if set, gives the Owner of a cluster of our own, once an MDS has answered.
	ChooseOwner func(context.Context, *remote.Meta, *pki.Links) (string, error)
	// ReadOnly, RecycleKeep, MaxLock, MaxOpenChunks, ScrubEvery and Recomputed apply to a data directory. See embedded.Options.
	ReadOnly      bool
	RecycleKeep   time.Duration
	MaxLock       time.Duration
	MaxOpenChunks int
	ScrubEvery    time.Duration
	Recomputed    func(volume, blocks string)
	// Expired, if set, is called for each volume that the recycle bin of a data directory has purged.
	Expired func(backend.VolumeInfo)
}

// HasCluster reports whether volumes or records are in a cluster of our own, which other gateways share.
func (c Config) HasCluster() bool { return len(c.MDS) > 0 }

// Store is an open backend.
type Store struct {
	Meta   backend.Meta
	Chunks backend.Chunks
	// Dir is the data directory, "" if there is none.
	Dir string
	// Local is set if the volumes are in a data directory or in memory.
	Local *embedded.Backend
	// Curve and CurveInfo are set if the volumes are on CurveBS.
	Curve     *curvebs.Cluster
	CurveInfo *gateway.CurveBS
	// Cluster is set if the volumes are on a cluster of our own.
	Cluster *remote.Meta
	// Links is nil without a cluster of our own, or without TLS.
	Links *pki.Links
	Close func() error

	// home has the records of a store on CurveBS. It is nil where Meta has them.
	home *Store
}

// Open opens a backend. inventory is from the process that had the data directory last, nil if there is none.
func Open(ctx context.Context, c Config, tls pki.Config, log *slog.Logger, metrics prometheus.Registerer, inventory []byte) (*Store, error) {
	switch {
	case c.CurveBS != nil:
		return openCurveBS(ctx, c, tls, log)
	case c.HasCluster():
		return ConnectCluster(ctx, c, tls, log)
	}
	return openEmbedded(c, embedded.Options{Log: log, Metrics: metrics, Inventory: inventory, StoreKeys: tls.StoreKeys()})
}

// openEmbedded opens the data directory, or a store in memory.
func openEmbedded(c Config, opts embedded.Options) (*Store, error) {
	opts.RecycleKeep, opts.Chunks.MaxOpenChunks, opts.ReadOnly, opts.OrReadOnly = c.RecycleKeep, c.MaxOpenChunks, c.ReadOnly, true
	opts.Expired, opts.ScrubEvery, opts.Recomputed, opts.MaxLock = c.Expired, c.ScrubEvery, c.Recomputed, c.MaxLock
	if c.Memory {
		opts.Log.Warn("volumes are in RAM and will be lost at exit")
		return local(embedded.OpenMemory(opts))
	}
	return local(embedded.Open(c.DataDir, opts))
}

func local(b *embedded.Backend, err error) (*Store, error) {
	if err != nil {
		return nil, err
	}
	return &Store{Meta: b.Meta(), Chunks: b.Chunks(), Dir: b.Dir(), Local: b, Close: b.Close}, nil
}

// ConnectCluster returns the cluster of c.MDS once an MDS has answered, or soon backend.ErrUnreachable.
func ConnectCluster(ctx context.Context, c Config, tls pki.Config, log *slog.Logger) (*Store, error) {
	joining, joined := context.WithTimeout(ctx, joinTimeout)
	defer joined()
	links, err := tls.Links(joining, pki.Gateway, c.MDS, log)
	if err != nil {
		return nil, err
	}
	meta, err := remote.DialMeta(c.MDS, remote.MetaOptions{Dialer: links.Dial(pki.MDS)})
	if err != nil {
		return nil, fmt.Errorf("--mds: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	defer time.AfterFunc(sayAfter, func() { log.Warn("waiting for an answer of the MDS", "mds", c.MDS) }).Stop()
	there := func(ctx context.Context) error { return endpoint.AnyMDSListens(ctx, c.MDS) }
	err = backend.WhileMetaAnswers(ctx, there, func(ctx context.Context) error {
		_, err := meta.Servers(ctx)
		return err
	})
	if err == nil && c.ChooseOwner != nil {
		c.Owner, err = c.ChooseOwner(ctx, meta, links)
	}
	if err != nil {
		return nil, errors.Join(err, meta.Close())
	}
	links.CatchUp(ctx, meta.Addresses())
	chunks := remote.NewChunks(meta, remote.Options{Client: c.Owner, Cores: runtime.GOMAXPROCS(0), Dial: links.Dial(pki.Chunkserver), Logger: log})
	following, unfollow := context.WithCancel(context.Background())
	var follower sync.WaitGroup
	follower.Go(func() { links.Follow(following, meta.Addresses) })
	return &Store{Meta: meta, Chunks: chunks, Cluster: meta, Links: links, Close: func() error {
		defer follower.Wait()
		defer unfollow()
		return errors.Join(chunks.Close(), meta.Close())
	}}, nil
}
