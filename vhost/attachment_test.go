package vhost

import (
	"testing"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

func (r *rig) wantWrite(g *vhosttest.Guest, status byte) {
	r.t.Helper()
	r.want(g.Queues[0], status, wire.TypeWrite, 0, data(g, 0, 4096))
}

func (r *rig) disconnect(g *vhosttest.Guest) {
	before := r.socket.Clients()
	g.Disconnect()
	until(r.t, "the guest has left", func() bool { return r.socket.Clients() < before })
}

func TestRefusedGuestDoesNotGetTheDiskWhileTheFirstOneReboots(t *testing.T) {
	r := newRig(t, Disk{})
	first, _ := r.connect(vhosttest.Options{})
	r.wantWrite(first, wire.StatusOK)
	second, _ := r.connect(vhosttest.Options{})
	r.wantWrite(second, wire.StatusIOError)
	r.wantComplaint("--shared")
	must(t, first.Stop())
	r.disconnect(second)
	must(t, second.Connect(r.path))
	r.wantWrite(second, wire.StatusIOError)
	first.Reset()
	must(t, first.Start())
	r.wantWrite(first, wire.StatusOK)
}

func TestSourceOfAMigrationWithinOneHostIsOutdatedByTheFirstWrite(t *testing.T) {
	r := newRig(t, Disk{})
	source, _ := r.connect(vhosttest.Options{})
	r.wantWrite(source, wire.StatusOK)
	must(t, source.Stop())
	destination, _ := r.connect(vhosttest.Options{})
	r.wantWrite(destination, wire.StatusOK)
	r.disconnect(destination)
	must(t, source.Start())
	r.wantWrite(source, wire.StatusIOError)
}

func TestGuestThatWasAwayIsOutdatedAlsoIfAReaderHasKeptTheVolumeOpen(t *testing.T) {
	r := newRig(t, Disk{})
	reader, err := r.gw.OpenToRead(t.Context(), "v")
	must(t, err)
	defer reader.Release()
	first, _ := r.connect(vhosttest.Options{})
	r.wantWrite(first, wire.StatusOK)
	r.disconnect(first)
	must(t, first.Connect(r.path))
	r.wantWrite(first, wire.StatusOK)
	r.disconnect(first)
	second, _ := r.connect(vhosttest.Options{})
	r.wantWrite(second, wire.StatusOK)
	r.disconnect(second)
	must(t, first.Connect(r.path))
	r.wantWrite(first, wire.StatusIOError)
	must(t, reader.Read(t.Context(), make([]byte, 4096), 0))
}

func TestWriterThatComesBackWinsOverAGuestThatHasOnlyRead(t *testing.T) {
	for name, paused := range map[string]bool{"paused": true, "disconnected": false} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, Disk{})
			first, _ := r.connect(vhosttest.Options{})
			r.wantWrite(first, wire.StatusOK)
			if paused {
				must(t, first.Stop())
			} else {
				r.disconnect(first)
			}
			second, _ := r.connect(vhosttest.Options{})
			r.want(second.Queues[0], wire.StatusOK, wire.TypeRead, 0, data(second, 0, 4096))
			if paused {
				must(t, first.Start())
			} else {
				must(t, first.Connect(r.path))
			}
			r.wantWrite(first, wire.StatusOK)
			r.wantWrite(second, wire.StatusIOError)
			r.wantWrite(first, wire.StatusOK)
		})
	}
}
