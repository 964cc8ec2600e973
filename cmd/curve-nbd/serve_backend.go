package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/embedded"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

const (
	// startPatience is how long a gateway that starts waits for an MDS that is there, but does not answer
	// yet: it may be busy, or about to lead.
	startPatience = 30 * time.Second
	// joinPatience is how long it waits for its first certificate.
	joinPatience = 5 * time.Second
	// sayAfter is when it says that it waits.
	sayAfter = time.Second
)

// store is what serve needs of a backend.
type store interface {
	Meta() backend.Meta
	Chunks() backend.Chunks
	// Dir is where the data is, "" if it is not in a directory here.
	Dir() string
	Close() error
}

// inventoryStore is a store whose inventory lets the next process open it quickly.
type inventoryStore interface {
	// Sync leaves little to do for Close. Inventory is for the next process; call it after Close.
	Sync(context.Context) error
	Inventory() []byte
}

// checkBackend refuses flags of different backends together.
func checkBackend(ctx *cli.Context) error {
	mds := ctx.StringSlice("mds")
	if onCurveBS(ctx) {
		if _, err := curveOptions(ctx); err != nil || len(mds) == 0 {
			return err
		}
	} else if err := checkNoCurveFlags(ctx); err != nil {
		return err
	}
	switch {
	case len(mds) == 0 && (ctx.Bool("take-over") || ctx.IsSet("owner")):
		return usage.Errorf("--owner and --take-over are for a cluster: give --mds too; a data directory has one gateway anyway")
	case len(mds) == 0:
		return nil
	case ctx.Bool("memory"):
		return usage.Errorf("--mds and --memory name two places for the volumes: give one")
	case ctx.IsSet("data-dir"):
		return usage.Errorf("--mds and --data-dir name two places for the volumes: give one (the second may be %s or a line of the configuration file)", cmdline.Env("data-dir")[0])
	}
	return checkMDSAddresses(mds)
}

// openBackend opens the backend that the flags name. inventory is from the process that had it
// before, nil if there is none.
func openBackend(ctx *cli.Context, log *slog.Logger, metrics prometheus.Registerer, inventory []byte) (store, error) {
	if onCurveBS(ctx) {
		return openCurveBS(ctx, log)
	}
	if mds := ctx.StringSlice("mds"); len(mds) > 0 {
		return connectCluster(ctx, mds, log)
	}
	return openEmbedded(ctx, log, metrics, inventory)
}

// openEmbedded opens the data directory, or a store in memory.
func openEmbedded(ctx *cli.Context, log *slog.Logger, metrics prometheus.Registerer, inventory []byte) (store, error) {
	opts := embedded.Options{Log: log, Metrics: metrics, RecycleKeep: ctx.Duration("recycle-keep"), Inventory: inventory}
	if opts.RecycleKeep == 0 {
		opts.RecycleKeep = embedded.PurgeAtOnce
	}
	var err error
	if opts.Chunks.MaxOpenChunks, err = maxOpenChunks(ctx); err != nil {
		return nil, err
	}
	opts.ReadOnly, opts.OrReadOnly = ctx.Bool("read-only"), true
	if ctx.Bool("memory") {
		log.Warn("volumes are in RAM and will be lost at exit")
		return embedded.OpenMemory(opts)
	}
	return embedded.Open(ctx.String("data-dir"), opts)
}

// gatewayOwner names this gateway to others that want its volumes. The same
// gateway, started again after a crash, gets its own volumes back at once, so by
// default the name is what no other gateway that runs can have: the control socket
// on this machine. A data directory has no others; there the default is the
// gateway's.
func gatewayOwner(ctx *cli.Context) string {
	if len(ctx.StringSlice("mds")) == 0 && !onCurveBS(ctx) {
		return ""
	}
	if owner := ctx.String("owner"); owner != "" {
		return owner
	}
	control := ctx.String("control")
	if path, err := filepath.Abs(control[min(len(control), len("unix:")):]); err == nil {
		control = path
	}
	return fmt.Sprintf("gateway %s %s", hostName(), control)
}

// clusterStore is volumes on chunkservers.
type clusterStore struct {
	meta   *remote.Meta
	chunks *remote.Chunks
	links  *identity.Links
	// unfollow ends looking after the certificates.
	unfollow func()
}

// connectCluster returns the cluster of the MDS at addresses, once one has
// answered. backend.ErrUnreachable, soon.
func connectCluster(flags *cli.Context, addresses []string, log *slog.Logger) (store, error) {
	joining, joined := context.WithTimeout(flags.Context, joinPatience)
	defer joined()
	links, err := serverLinks(joining, flags, identity.Gateway, addresses, cmp.Or(log, slog.New(slog.DiscardHandler)))
	if err != nil {
		return nil, err
	}
	meta, err := remote.DialMeta(addresses, remote.MetaOptions{Dialer: links.Dial(identity.MDS)})
	if err != nil {
		return nil, fmt.Errorf("--mds: %w", err)
	}
	ctx, cancel := context.WithTimeout(flags.Context, startPatience)
	defer cancel()
	if log != nil {
		defer time.AfterFunc(sayAfter, func() { log.Warn("waiting for an answer of the MDS", "mds", addresses) }).Stop()
	}
	there := func(ctx context.Context) error { return anyListens(ctx, addresses) }
	err = backend.WhileMetaAnswers(ctx, there, func(ctx context.Context) error {
		_, err := meta.Servers(ctx)
		return err
	})
	if err != nil {
		return nil, errors.Join(err, meta.Close())
	}
	links.CatchUp(ctx, meta.Addresses())
	chunks := remote.NewChunks(meta, remote.Options{Client: gatewayOwner(flags), Dial: links.Dial(identity.Chunkserver), Logger: log})
	unfollow := inBackground(func(ctx context.Context) { links.Follow(ctx, meta.Addresses) })
	return &clusterStore{meta: meta, chunks: chunks, links: links, unfollow: unfollow}, nil
}

// anyListens returns backend.ErrUnreachable if no address can be connected to. A busy MDS still can: its
// kernel accepts.
func anyListens(ctx context.Context, addresses []string) error {
	answers := make(chan error, len(addresses))
	for _, address := range addresses {
		go func() {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
			if err == nil {
				err = conn.Close()
			}
			answers <- err
		}()
	}
	var failed []error
	for range addresses {
		err := <-answers
		if err == nil {
			return nil
		}
		failed = append(failed, err)
	}
	return fmt.Errorf("%w: no MDS is there: %w", backend.ErrUnreachable, errors.Join(failed...))
}

func (s *clusterStore) Meta() backend.Meta     { return s.meta }
func (s *clusterStore) Chunks() backend.Chunks { return s.chunks }
func (s *clusterStore) Dir() string            { return "" }
func (s *clusterStore) Close() error {
	defer s.unfollow()
	return errors.Join(s.chunks.Close(), s.meta.Close())
}
