package chunkserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// registrar makes this start of the server known to the MDS, which refuses a restored or duplicated directory.
type registrar struct {
	*core
	manager  *replicaManager
	metadata *metadataSeen
	// twinSince is when the MDS first said that another server is alive under this identity. Only the
	// goroutine that reports uses it.
	twinSince time.Time
	// refused says that a peer has reported another process under this identity, and that the server has not registered
	// since.
	refused atomic.Bool
	// registered says that the MDS knows this start. Only the goroutine that reports uses it, once it runs.
	registered bool
}

// ensure registers if the MDS does not know this start, or if a peer has refused the server.
func (r *registrar) ensure() error {
	r.registered = r.registered && !r.refused.Load()
	if r.registered {
		return nil
	}
	if err := r.register(r.life); err != nil {
		r.checkRefusal(err)
		return err
	}
	if err := r.settle(); err != nil {
		return err
	}
	r.registered, r.twinSince = true, time.Time{}
	r.refused.Store(false)
	return nil
}

func (r *registrar) info() backend.ServerInfo {
	return backend.ServerInfo{
		ID: r.id(), UUID: r.dir.identity.UUID, Address: r.address, PeerAddress: r.peerAddress,
		Zone: r.opts.Zone, Machine: r.opts.Machine, PID: os.Getpid(), Cluster: r.dir.startLog.Cluster,
		Life:     &backend.Life{Number: r.dir.startLog.Number, Starts: r.dir.startLog.Starts, AsIs: r.dir.startLog.AsIs},
		Metadata: r.metadata.newest(), Program: version.Program(), Version: version.Current,
		Pool: cmp.Or(r.dir.identity.Pool, backend.Pool{Name: backend.PoolKey(r.opts.Pool)}),
	}
}

// checkPool refuses a pool other than the one that the directory has joined.
func (r *registrar) checkPool() error {
	if has := backend.PoolName(r.dir.identity.Pool.Name); r.id() != 0 && r.opts.Pool != "" && r.opts.Pool != has {
		return fmt.Errorf("%w: the data directory %s is in pool %s, not %.40q: leave the pool out, or retire %s and start it on an empty directory",
			backend.ErrInvalid, r.dir.path, has, r.opts.Pool, r.id().Name())
	}
	return nil
}

// register makes the server known to the MDS under its UUID.
func (r *registrar) register(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.scale.Gateway().Call)
	defer cancel()
	got, err := r.opts.Topology.Register(ctx, r.info())
	if err != nil {
		return err
	}
	if got.Older {
		r.dir.older = "the MDS knows a newer start of it"
	}
	if r.dir.older != "" {
		if err := r.outdated(ctx); err != nil {
			return err
		}
		if got, err = r.opts.Topology.Register(ctx, r.info()); err != nil {
			return err
		}
	}
	id := r.dir.identity
	if got.Cluster != "" && (id.Server == 0 || id.Server == got.ID) {
		r.dir.startLog.Cluster = got.Cluster
	}
	switch {
	case got.ID == 0:
		return fmt.Errorf("%w: the MDS answered without an id", backend.ErrInvalid)
	case id.Server == got.ID:
		return nil
	case id.Server != 0:
		return fmt.Errorf("%w: the MDS says that this is %v, but the data directory %s belongs to %v: is this another cluster's MDS?",
			backend.ErrInvalid, got.ID, r.dir.path, id.Server)
	}
	id.Server, id.Pool = got.ID, got.Pool
	return r.dir.setIdentity(id)
}

// registerFirst registers before the server serves. With must, it retries until the MDS answers; otherwise it makes one
// attempt. If the server has a new address after a crash, the MDS may take its former process for a second one for some
// seconds. Without must, that refusal is retried for busyLimit.
func (r *registrar) registerFirst(ctx context.Context, must bool) (registered bool, err error) {
	begin, said := time.Now(), ""
	for range waits.NowAndTicks(ctx, registerRetry) {
		timeout := r.times.Step
		if must && said != "" { // the network may be slower than this server knows yet
			timeout = r.scale.Gateway().Call
		}
		attempt, cancel := context.WithTimeout(ctx, timeout)
		err = r.register(attempt)
		cancel()
		twin := errors.Is(err, backend.ErrBusy)
		must = must || r.dir.older != ""
		switch {
		case err == nil:
			return true, nil
		case twin && (must || time.Since(begin) > busyLimit), must && (errors.Is(err, backend.ErrInvalid) || errors.Is(err, backend.ErrNotSupported)), errors.Is(err, backend.ErrNotFound):
			return false, fmt.Errorf("register at the MDS: %w", err)
		case !must && !twin:
			return false, nil // the reporter goes on
		}
		if ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			r.log.Warn("waiting for the MDS to register this chunkserver", "err", err)
		}
	}
	return false, fmt.Errorf("register at the MDS: %w; last: %w", ctx.Err(), err)
}

// refusedByPeer is raftnet.Options.Twin. The MDS then says which of the two processes has to end.
func (r *registrar) refusedByPeer(peer backend.ServerID) {
	if !r.refused.Swap(true) {
		r.log.Error("a peer refuses this chunkserver: another process is alive under its identity", "peer", uint32(peer))
		r.reportSoon()
	}
}

// checkRefusal ends the server if the MDS no longer knows it, or if another process stays alive under its identity.
func (r *registrar) checkRefusal(err error) {
	switch {
	case errors.Is(err, backend.ErrNotFound):
		r.fail(fmt.Errorf("register at the MDS: %w", err))
	case !errors.Is(err, backend.ErrBusy):
		r.twinSince = time.Time{}
	case r.twinSince.IsZero():
		r.twinSince = time.Now()
	case time.Since(r.twinSince) > busyLimit:
		r.fail(fmt.Errorf("register at the MDS: %w", err))
	}
}
