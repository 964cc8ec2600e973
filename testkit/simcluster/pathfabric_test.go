//go:build planted && !race

package simcluster

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	exports "github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/target"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// fabric is three gateways that serve one subsystem and forward to each other, and two hosts that write to it. They have a
// network of their own, beside that of the storage.
type fabric struct {
	site
	life     context.Context
	fail     context.CancelCauseFunc
	net      *virtual.Network
	log      *slog.Logger
	gateways [3]*pathGateway
	readOnly [3]bool
	hosts    [2]*pathHost
	running  sync.WaitGroup

	mu   sync.Mutex // guards text
	text strings.Builder
}

type pathGateway struct {
	*exports.Gateway
	meta   backend.Meta
	mesh   *multipath.Mesh
	server *target.Server
	// stop is orderly unless kill has come first.
	kill, stop func()
}

func (f *fabric) Write(line []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.text.Write(line)
}

func (f *fabric) said() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.text.String()
}

func (f *fabric) moves() int { return strings.Count(f.said(), "the logical unit is active") }

// withFabric runs a test once all paths to some units work. The first gateway owns them then.
func withFabric(seed uint64, at site, units int, test func(*fabric) error) (err error) {
	if curve, is := at.(*curveSite); is {
		curve.records[1], curve.records[2] = curve.records[0], curve.records[0]
	}
	f := &fabric{site: at, net: virtual.NewNetwork(seed)}
	f.log = slog.New(slog.NewTextHandler(f, nil))
	f.life, f.fail = context.WithCancelCause(context.Background())
	defer f.running.Wait()
	defer f.fail(nil)
	for i := range f.gateways {
		if err := f.start(i); err != nil {
			return err
		}
		defer func() { f.crash(i) }()
	}
	if err := f.export(units); err != nil {
		return err
	}
	for n := range f.hosts {
		h := &pathHost{fabric: f, number: n}
		f.hosts[n], h.process = h, f.net.Start(h.address())
		defer h.process.Kill()
		for i := range h.paths {
			f.running.Go(func() { h.keepConnected(i) })
		}
		f.running.Go(h.work)
	}
	if err = f.settle(); err == nil {
		err = test(f)
	}
	if err = cmp.Or(context.Cause(f.life), err); err != nil {
		log := f.said()
		err = fmt.Errorf("%w, after:\n%s", err, log[max(0, len(log)-6000):])
	}
	return err
}

func (f *fabric) export(units int) error {
	g := f.gateways[0]
	r := registry.New(g.meta, registry.Options{Logger: f.log})
	defer r.Close()
	err := cmp.Or(errOf(r.Create(f.life, sharedSubsystem, "")), errOf(r.Allow(f.life, sharedSubsystem, registry.AnyInitiator, nil)))
	for n := 1; n <= units; n++ {
		spec := volumeSpec(fmt.Sprint("v", n), 4*chunkBytes, 4*chunkBytes)
		spec.Geometry.BlockSize = 512
		if g.Traits().OtherWriters {
			spec = backend.VolumeSpec{Name: spec.Name, Size: 10 << 30}
		}
		err = cmp.Or(err, errOf(g.CreateVolume(f.life, spec)), errOf(r.AddUnit(f.life, sharedSubsystem, registry.Unit{Volume: spec.Name, Number: n, LogicalBlock: 512})))
	}
	return err
}

func (f *fabric) start(i int) error {
	meta, chunks, kill, err := f.connect(i)
	if err != nil {
		return err
	}
	name, log := attachHost(i), f.log.With("at", i)
	p, r := f.net.Start(name), registry.New(meta, registry.Options{Logger: log})
	g := &pathGateway{Gateway: exports.New(meta, chunks, exports.Options{Owner: name, ReadOnly: f.readOnly[i], Logger: log}), meta: meta}
	g.mesh = &multipath.Mesh{Name: name, Addresses: []string{name + ":6690"}, Dial: p.Dial, Scale: func() timing.Scale { return 1 }}
	if i == 2 { // as behind NAT, it knows only an address that the others cannot reach
		g.mesh.Addresses = []string{"10.0.4.1:6690"}
	}
	g.server = target.NewServer(g.Gateway, r, target.Options{Shared: meta, Mesh: g.mesh, PortalGroup: uint16(i + 1), Logger: log})
	links, portal := p.Listen(6690), multipath.Advertised{Listener: p.Listen(4420), As: &net.TCPAddr{IP: net.ParseIP(name), Port: 4420}}
	f.running.Go(func() { g.mesh.Serve(links) })
	f.running.Go(func() { _ = g.server.Serve(portal) }) // it fails when the process dies
	life, die := context.WithCancel(context.Background())
	g.kill = func() { die(); kill(); p.Kill() }
	g.stop = func() {
		if life.Err() != nil {
			_, _ = meta.Close(), g.Close(life)
		}
		_, _, _, _, _ = g.server.Shutdown(life), g.Close(life), r.Close(), meta.Close(), chunks.Close()
		p.Kill()
	}
	f.gateways[i] = g
	return nil
}

func (f *fabric) until(what string, holds func() bool) error {
	for began := time.Now(); !holds(); {
		if !waits.Sleep(f.life, 100*time.Millisecond) || time.Since(began) > time.Minute {
			return fmt.Errorf("%w: it is not so that %s", errStuck, what)
		}
	}
	return nil
}

// progress returns when each host has checked all its blocks twice.
func (f *fabric) progress() error {
	first, second := f.hosts[0].rounds.Load(), f.hosts[1].rounds.Load()
	return f.until("both hosts write", func() bool { return f.hosts[0].rounds.Load() > first+4 && f.hosts[1].rounds.Load() > second+4 })
}

// settle returns when each host has one optimized path to the first unit, and two more that work.
func (f *fabric) settle() error {
	return cmp.Or(f.until("all paths work", func() bool {
		return !slices.ContainsFunc(f.hosts[:], func(h *pathHost) bool {
			var states []byte
			for i := range h.paths {
				if c := h.paths[i].Load(); c != nil {
					states = append(states, c.state(1))
				}
			}
			slices.Sort(states)
			return !slices.Equal(states, []byte{optimized, nonOptimized, nonOptimized})
		})
	}), f.progress())
}

// owner returns the gateway that the first host sees as optimized for a unit, or -1.
func (f *fabric) owner(unit int) int {
	for i := range f.gateways {
		if c := f.hosts[0].paths[i].Load(); c != nil && c.state(unit) == optimized {
			return i
		}
	}
	return -1
}

// sever holds back all bytes between a gateway and others.
func sever(n *virtual.Network, gateway int, others ...string) (heal func()) {
	var heals []func()
	for _, other := range others {
		heals = append(heals, n.Block(attachHost(gateway), other), n.Block(other, attachHost(gateway)))
	}
	return together(heals)
}

func (f *fabric) restart(i int) {
	if err := f.start(i); err != nil {
		f.fail(err)
	}
}

func (f *fabric) crash(i int) (heal func()) {
	f.gateways[i].kill()
	f.running.Go(f.gateways[i].stop)
	return func() { f.restart(i) }
}

func (f *fabric) replace(i int) (heal func()) {
	f.gateways[i].stop()
	f.restart(i)
	return func() {}
}

func (f *fabric) cutFromHosts(i int) (heal func()) {
	return sever(f.net, i, f.hosts[0].address(), f.hosts[1].address())
}

func (f *fabric) cutFromGateways(i int) (heal func()) {
	return sever(f.net, i, attachHost((i+1)%3), attachHost((i+2)%3))
}

// hang looks from outside like a process that is stopped. It gets all that was sent meanwhile when it wakes.
func (f *fabric) hang(i int) (heal func()) {
	return together([]func(){f.cutFromHosts(i), f.cutFromGateways(i), f.cut(i)})
}

func (f *fabric) drain(i int) (heal func()) {
	mesh := f.gateways[i].mesh
	_, _ = mesh.Drain(f.life, "", new(true)) // it cannot fail for the gateway itself
	return func() { _, _ = mesh.Drain(f.life, "", new(false)) }
}

// pathFault is a fault of one gateway.
type pathFault struct {
	name   string
	inject func(gateway int) (heal func())
}

func (f *fabric) faults() []pathFault {
	all := []pathFault{
		{"crashes", f.crash}, {"is replaced", f.replace}, {"is drained", f.drain}, {"loses its hosts", f.cutFromHosts},
		{"loses the other gateways", f.cutFromGateways}, {"hangs", f.hang}, {"loses its storage", f.cut},
		{"keeps only its hosts", func(i int) func() { return together([]func(){f.cutFromGateways(i), f.cut(i)}) }},
	}
	if c, is := f.site.(clusterSite); is {
		all = append(all,
			pathFault{"loses the MDS", func(i int) func() { return sever(c.net, i, mdsHosts...) }},
			pathFault{"loses the chunkservers", func(i int) func() { return sever(c.net, i, "10.0.0.1", "10.0.0.2", "10.0.0.3") }})
	}
	return all
}

// tellPathStory gives the gateways random faults that overlap, while the hosts change the paths that they prefer.
func tellPathStory(seed uint64, at site) error {
	rnd := rand.New(rand.NewPCG(seed, 3))
	return withFabric(seed, at, 1, func(f *fabric) (err error) {
		faults := slices.DeleteFunc(f.faults(), func(fault pathFault) bool { return fault.name == "is replaced" })
		for step := 0; step < 6 && err == nil; step++ {
			var heals []func()
			for _, i := range rnd.Perm(3)[:1+rnd.IntN(2)] {
				f.hosts[rnd.IntN(2)].insists.Store(int32(rnd.IntN(4)))
				time.Sleep(time.Duration(rnd.Int64N(int64(time.Second))))
				fault := faults[rnd.IntN(len(faults))]
				f.log.Warn("FAULT: "+fault.name, "at", i)
				heals = append(heals, fault.inject(i))
			}
			for _, heal := range heals {
				time.Sleep(time.Duration(rnd.Int64N(int64(5 * time.Second))))
				heal()
			}
			f.log.Warn("HEALED")
			err = f.settle()
		}
		return err
	})
}
