//go:build planted && !race

package simcluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/testkit/virtual"
	"github.com/opencurve/curve-nbd/volume"
)

const (
	blockBytes = backend.ChecksumBlock
	// A write of an aligned stretch is a raft entry of its own, with its payload in a place.
	stretchBytes = 64 << 10
	chunkBytes   = 256 << 10
)

// gateway is a process that opens volumes, and renews their leases.
type gateway struct {
	c      *cluster
	host   string
	net    *virtual.Process
	meta   *remote.Meta
	chunks watchedChunks
	log    *slog.Logger
	life   context.Context
	die    context.CancelFunc

	mu    sync.Mutex // guards opens
	opens map[*open]struct{}
}

// open is a volume that a gateway has open.
type open struct {
	*volume.Volume
	g *gateway
	// soleWriter is for its reads: see volume.Request.
	soleWriter bool
}

func gatewayHost(i int) string { return fmt.Sprintf("10.0.1.%d", i+1) }

func (c *cluster) startGateway(i int) {
	g := &gateway{c: c, host: gatewayHost(i), opens: map[*open]struct{}{}}
	g.net, g.log = c.net.Start(g.host), c.log.With("gateway", g.host)
	g.life, g.die = context.WithCancel(c.life)
	g.meta, _ = remote.DialMeta(mdsAddresses(), remote.MetaOptions{Dialer: g.net.Dial}) // it only checks the addresses
	local := localNet{g.net, serverHost(c.nearServer(i))}
	g.chunks = watchedChunks{remote.NewChunks(g.meta, remote.Options{Client: g.host, Dial: g.net.Dial, Local: local, Logger: g.log}), g}
	c.gateways[i].Store(g)
	c.tasks.Go(g.run)
}

func (c *cluster) anyGateway() *gateway { return c.gateways[below(c, len(c.gateways))].Load() }

// otherGateway returns the gateway on the other host.
func (g *gateway) otherGateway() *gateway {
	if g.host == gatewayHost(0) {
		return g.c.gateways[1].Load()
	}
	return g.c.gateways[0].Load()
}

// crash ends the gateway. The outcome of its requests stays unknown.
func (g *gateway) crash() {
	g.die()
	g.net.Kill()
}

// run renews the leases until the gateway ends, and then frees what it has.
func (g *gateway) run() {
	for range waits.Ticks(g.life, leaseTTL/2) {
		all := g.allOpens()
		var states []backend.Open
		for _, o := range all {
			states = append(states, o.State())
		}
		ctx, cancel := context.WithTimeout(g.life, leaseTTL)
		updates, _ := g.meta.Renew(ctx, states) // IO does not depend on it
		cancel()
		for _, u := range updates {
			all[u.Open].ApplyUpdate(u)
		}
	}
	_ = g.meta.Close()
	for _, o := range g.allOpens() {
		o.close()
	}
	_ = g.chunks.Close()
}

func (g *gateway) allOpens() (all []*open) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for o := range g.opens {
		all = append(all, o)
	}
	return all
}

// open opens a volume or a snapshot. from is the backup of a volume that is being restored.
func (g *gateway) open(name string, mode backend.OpenMode, from volume.Backup) (*open, error) {
	lease, err := g.meta.OpenVolume(g.life, name, g.host, mode)
	if err != nil {
		return nil, g.explain(err)
	}
	v, err := volume.OpenLeased(g.life, g.meta, g.chunks, lease, volume.Options{
		Owner: g.host, Mode: mode, Log: g.log.With("volume", name), Backup: func(backend.VolumeInfo) volume.Backup { return from },
	})
	if err != nil {
		return nil, g.explain(err)
	}
	o := &open{Volume: v, g: g}
	g.mu.Lock()
	g.opens[o] = struct{}{}
	g.mu.Unlock()
	if g.life.Err() != nil {
		o.close()
		return nil, errCrashed
	}
	return o, nil
}

// close waits a moment for the requests in flight. If it fails, the lease expires.
func (o *open) close() {
	o.g.mu.Lock()
	_, isOpen := o.g.opens[o]
	delete(o.g.opens, o)
	o.g.mu.Unlock()
	if isOpen {
		ctx, cancel := context.WithTimeout(o.g.life, time.Second)
		defer cancel()
		_ = o.Close(ctx)
	}
}

var errCrashed = errors.New("the gateway has crashed")

// explain replaces the outcome of a call if the gateway has not lived to report it.
func (g *gateway) explain(err error) error {
	if g.life.Err() != nil {
		return errCrashed
	}
	return err
}

// do waits for a request.
func (o *open) do(r *volume.Request) error {
	done := make(waiter)
	r.Done = done
	if !o.Try(r) {
		o.Submit(r)
		<-done
	}
	return o.g.explain(r.Err)
}

func (o *open) read(off, length int64) ([]byte, error) {
	data := make([]byte, length)
	return data, o.do(&volume.Request{Op: backend.OpRead, Off: off, Len: length, Data: data, SoleWriter: o.soleWriter})
}

func (o *open) write(off int64, data []byte) error {
	return o.do(&volume.Request{Op: backend.OpWrite, Off: off, Len: int64(len(data)), Data: data})
}

type waiter chan struct{}

func (w waiter) RequestDone(*volume.Request) { close(w) }

// interrupts says whether a request may end with this error. Otherwise it may wait, but must not fail.
func (c *cluster) interrupts(err error) bool {
	return errors.Is(err, errCrashed) || errors.Is(err, backend.ErrStaleEpoch) || errors.Is(err, backend.ErrNoSpace) && c.filled.Load()
}
