package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/chunkserver"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// ChunkserverConfig has the settings of a chunkserver.
type ChunkserverConfig struct {
	Config
	DataDir string
	// MDS has the addresses of the cluster's MDS, as HOST:PORT.
	MDS []string
	// Listen is HOST:PORT for gateways, PeerListen for other chunkservers.
	Listen, PeerListen string
	// DrainTimeout bounds the leadership transfers at a stop; 0 is DefaultDrainTimeout.
	DrainTimeout time.Duration
	// Options has the zone, the advertised addresses and the tuning. RunChunkserver sets its listeners, connections,
	// logger, metrics and callbacks.
	Options chunkserver.Options
}

// RunChunkserver runs a chunkserver until ctx ends.
func RunChunkserver(ctx context.Context, c ChunkserverConfig) error {
	c.DrainTimeout = cmp.Or(c.DrainTimeout, DefaultDrainTimeout)
	return runServer(ctx, c.Config, c.start)
}

func (c ChunkserverConfig) start(ctx context.Context, s *server) error {
	if len(c.MDS) == 0 {
		return plain.UsageErrorf("a chunkserver belongs to a cluster: name its MDS with --mds HOST:PORT")
	}
	if err := endpoint.CheckMDS(c.MDS); err != nil {
		return err
	}
	opts := c.Options
	opts.Logger, opts.Metrics, opts.Fatal = s.log, s.metrics, func(err error) { s.report("chunkserver", err) }
	opts.Diagnostics, opts.Medium = diagnosticsService{server: s}, site.MediumOf(c.DataDir)
	opts.Local = pb.UnixNet{}
	if opts.Unfenced {
		s.log.Warn("former owners of volumes and late duplicates of writes are let through; this is for tests only")
	}
	links, err := c.TLS.Links(ctx, pki.Chunkserver, c.MDS, s.log)
	if err != nil {
		return err
	}
	if err := s.guardDisk(c.DataDir); err != nil {
		return err
	}
	opts.Net.Dial, opts.Verify, opts.Prove = links.Dial(pki.Chunkserver), links.Verifier(), links.Prove
	meta, err := remote.DialMeta(c.MDS, remote.MetaOptions{Dialer: links.Dial(pki.MDS)})
	if err != nil {
		return fmt.Errorf("--mds: %w", err)
	}
	s.running.pushClose("MDS connection", meta.Close)
	opts.Topology, opts.Metadata = meta, meta
	if err := c.listen(ctx, s, &opts, sync.OnceValue(func() []string { return peersOf(ctx, meta) })); err != nil {
		return err
	}
	opts.Listener = links.Listen(opts.Listener, pki.Members...)
	opts.PeerListener = links.Listen(opts.PeerListener, pki.Chunkserver)
	chunks, err := chunkserver.Open(disk.OS(), c.DataDir, opts)
	if err != nil {
		// Open may have failed before it took ownership of the listeners. Closing them twice does no harm.
		opts.Listener.Close()
		opts.PeerListener.Close()
		return err
	}
	// This must follow Open: an earlier connection to the MDS would lack the chunkserver's proof of identity.
	s.keepRunning("certificates", func(ctx context.Context) { links.Follow(ctx, meta.Addresses) })
	s.keepRunning("clock", func(ctx context.Context) { s.clock.FollowInDoubt(ctx, meta.MDS) })
	started := false
	s.running.push("chunkserver", c.DrainTimeout+closeTimeout, func(context.Context) error {
		if !started {
			return chunks.Close()
		}
		return c.drain(chunks)
	})
	// A new chunkserver waits here for an MDS, as long as it takes.
	if err := chunks.Start(ctx); err != nil {
		return err
	}
	started = true
	s.healthProblems = func() []string {
		if trouble := chunks.Trouble(); trouble != "" {
			return []string{trouble}
		}
		return nil
	}
	s.announce("peers", opts.PeerListener.Addr().String())
	s.announce("chunkserver", opts.Listener.Addr().String())
	return s.startHTTP(c.DataDir)
}

// listen opens both listeners.
func (c ChunkserverConfig) listen(ctx context.Context, s *server, o *chunkserver.Options, peers func() []string) (err error) {
	if o.Listener, err = s.listenOrAwaitAddress(ctx, c.Listen, c.DataDir); err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	if o.PeerListener, err = endpoint.ListenTCP(c.PeerListen); err != nil {
		return errors.Join(fmt.Errorf("--peer-listen: %w", err), o.Listener.Close())
	}
	o.Advertise, err = port{"listen", c.Listen, "advertise", o.Advertise, o.Listener.Addr()}.address(ctx, peers)
	if err == nil {
		o.AdvertisePeer, err = port{"peer-listen", c.PeerListen, "advertise-peer", o.AdvertisePeer, o.PeerListener.Addr()}.address(ctx, peers)
	}
	if err != nil {
		return errors.Join(err, o.Listener.Close(), o.PeerListener.Close())
	}
	return nil
}

// drain hands the leaderships over, as far as time allows, and stops.
func (c ChunkserverConfig) drain(chunks *chunkserver.Server) error {
	drain, cancel := context.WithTimeout(context.Background(), c.DrainTimeout)
	defer cancel()
	err := chunks.Drain(drain)
	if errors.Is(err, context.DeadlineExceeded) {
		// The followers elect a leader by themselves: this costs time, not data.
		c.Log.Warn("not every leadership was handed over", "error", err)
		return nil
	}
	return err
}
