//go:build !quick

package e2e

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/audit"
	"github.com/opencurve/curve-nbd/testkit/faults"
)

// wideVolume is a volume of many segments, on all copysets, of which a test uses some
// blocks at even distances: few are everywhere, and soon all read again.
type wideVolume struct {
	name string
	// blocks are used, every so many bytes.
	blocks, every int64
}

// newWideVolume makes one that ends where it is used no more, unless a --size says else.
func (g *gateway) newWideVolume(v wideVolume, flags ...string) wideVolume {
	g.t.Helper()
	g.must(append([]string{"volume", "create", v.name, "--size", fmt.Sprint(v.blocks * v.every)}, flags...)...)
	return v
}

// newManySegments makes a volume of 256 segments of one small chunk each: they are made
// in no time. Each has one block in use.
func (g *gateway) newManySegments(name string) wideVolume {
	g.t.Helper()
	return g.newWideVolume(wideVolume{name: name, blocks: 256, every: 64 << 10}, "--segment-size", "64K", "--chunk-size", "64K")
}

// newLog is of the blocks in use.
func (v wideVolume) newLog(t *testing.T) *audit.Log {
	t.Helper()
	log, err := audit.NewLog(audit.LogOptions{Volume: 1, Blocks: v.blocks, Seed: faultSeed(t)})
	must(t, err)
	return log
}

// opener connects to the blocks in use; it may be used on any goroutine.
func (v wideVolume) opener(g *gateway) func(ctx context.Context) (audit.Device, error) {
	open := g.opener(v.name)
	return func(ctx context.Context) (audit.Device, error) {
		device, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return scattered{device, v.every}, nil
	}
}

// scattered is the blocks of a device that lie so many bytes apart, as one device.
type scattered struct {
	audit.Device
	every int64
}

func (s scattered) Read(ctx context.Context, p []byte, off int64) error {
	return s.each(p, off, func(block []byte, at int64) error { return s.Device.Read(ctx, block, at) })
}

func (s scattered) Write(ctx context.Context, p []byte, off int64) error {
	return s.each(p, off, func(block []byte, at int64) error { return s.Device.Write(ctx, block, at) })
}

// each does it to all blocks at once.
func (s scattered) each(p []byte, off int64, do func(block []byte, at int64) error) error {
	errs := make([]error, len(p)/audit.BlockBytes)
	var requests sync.WaitGroup
	for i := range errs {
		requests.Go(func() {
			errs[i] = do(p[i*audit.BlockBytes:][:audit.BlockBytes], (off/audit.BlockBytes+int64(i))*s.every)
		})
	}
	requests.Wait()
	return errors.Join(errs...)
}

// rival is one of several gateways that want the same volumes.
type rival struct {
	*gateway
	f    *fleet
	name string // on the network, too
	// mds is the name of the MDS as this gateway alone reaches it.
	mds string
}

// rival starts a gateway.
func (f *fleet) rival(name string, flags ...string) *rival {
	f.t.Helper()
	r := &rival{f: f, name: name, mds: "mds of " + name}
	proxy, err := f.net.Listen(r.mds, f.mds.listen)
	must(f.t, err)
	socket := "unix:" + socketDir(f.t) + "/nbd.sock"
	r.gateway = serve(f.t, nil, append([]string{"--mds", proxy.Addr(), "--nbd-listen", socket, "--owner", name}, flags...)...)
	f.net.Identify(r.cmd.Process.Pid, name)
	return r
}

// loseMDS cuts the gateway off from the MDS, until the network heals.
func (r *rival) loseMDS() { r.f.net.Block(faults.Anyone, r.mds) }

// delayWrites holds what it sends to chunkservers, until the network heals.
func (r *rival) delayWrites() {
	for _, s := range r.f.byName() {
		r.f.net.Set(r.name, s.name, faults.Rule{Hold: true})
	}
}
