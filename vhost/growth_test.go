package vhost

import (
	"context"
	"errors"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// listen gives the server a channel. The result reads the size after each announcement that is due, as QEMU does.
func (r *rig) listen(g *vhosttest.Guest) (sizes func() []int64) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	must(r.t, errors.Join(err, g.Send(wire.SetBackendReqFD, pair[1:]), unix.Close(pair[1]), g.Sync()))
	r.t.Cleanup(func() { _ = unix.Close(pair[0]) })
	return func() (sizes []int64) {
		for r.announce(g); ; {
			if n, _ := unix.Read(pair[0], make([]byte, wire.HeaderSize)); n <= 0 {
				return sizes
			}
			config, err := g.Config()
			must(r.t, err)
			sizes = append(sizes, int64(config.Sectors)*512)
		}
	}
}

// announce does what the server's timer would.
func (r *rig) announce(g *vhosttest.Guest) {
	r.want(g.Queues[0], wire.StatusOK, wire.TypeFlush, 0)
	must(r.t, g.Sync())
	for _, c := range r.socket.conns() {
		c.announceGrowth()
		_ = c.change(func() error { return nil }) // the timer may be about to send it
	}
}

func (r *rig) grow() {
	_, err := r.gw.ResizeVolume(context.Background(), "v", 2*volumeSize)
	must(r.t, err)
}

func TestGuestHearsOfGrowthWheneverThatCame(t *testing.T) {
	for name, meanwhile := range map[string]func(*rig, *vhosttest.Guest){
		"in a pause": func(r *rig, g *vhosttest.Guest) { must(r.t, g.Stop()); r.grow(); must(r.t, g.Start()) },
		"in a pause with a replacement": func(r *rig, g *vhosttest.Guest) {
			must(r.t, g.Stop())
			r.grow()
			r.replace(context.Background())
			must(r.t, g.Start())
		},
		"before it had a channel": func(r *rig, g *vhosttest.Guest) { r.grow(); r.announce(g) },
		"before it read another field": func(r *rig, g *vhosttest.Guest) {
			r.grow()
			_, err := g.Ask(wire.GetConfig, nil, wire.ConfigRange{Offset: 32, Size: 1}, byte(0))
			must(r.t, err)
		},
		"in a migration": growInMigration,
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, Disk{})
			g, q := r.connect(vhosttest.Options{})
			_, err := g.Config()
			must(t, err)
			r.want(q, wire.StatusOK, wire.TypeFlush, 0)
			meanwhile(r, g)
			sizes := r.listen(g)
			if got := append(sizes(), sizes()...); !slices.Equal(got, []int64{2 * volumeSize}) {
				t.Errorf("it has heard of %v", got)
			}
		})
	}
}

// growInMigration lets the destination read the new size, while its guest knows only the old one.
func growInMigration(r *rig, g *vhosttest.Guest) {
	must(r.t, g.Stop())
	r.grow()
	g.Reset()
	must(r.t, g.Dial(r.path))
	_, err := g.Config()
	must(r.t, errors.Join(err, g.Start()))
}

func TestNewerQEMUIsNeverToldAWrongSize(t *testing.T) {
	r := newRig(t, Disk{})
	r.pretend("qemu-system-x86_64")
	g, q := r.connect(vhosttest.Options{Protocol: wire.ProtocolDeviceState})
	r.want(q, wire.StatusOK, wire.TypeFlush, 0)
	growInMigration(r, g)
	got := r.listen(g)()
	if !slices.Equal(got, []int64{2 * volumeSize}) {
		t.Errorf("it has heard of %v", got)
	}
}

func TestQEMUSeesItsSizeChangeOnceAfterAMigration(t *testing.T) {
	r := newRig(t, Disk{})
	r.pretend("qemu-system-x86_64")
	g, _ := r.connect(vhosttest.Options{})
	if got := r.listen(g)(); !slices.Equal(got, []int64{volumeSize}) {
		t.Errorf("at its start, it has heard of %v", got)
	}
	growInMigration(r, g)
	sizes := r.listen(g)
	if got := sizes(); !slices.Equal(got, []int64{2*volumeSize + 512, 2 * volumeSize}) {
		t.Errorf("it has heard of %v", got)
	}
	must(t, errors.Join(g.Stop(), g.Start()))
	if got := sizes(); len(got) > 0 {
		t.Errorf("after a pause, it has heard of %v", got)
	}
}
