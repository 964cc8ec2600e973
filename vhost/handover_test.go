package vhost

import (
	"bytes"
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// replace gives the rig a new server, which gets the connections of the old one.
func (r *rig) replace(ctx context.Context) {
	handed, _ := r.server.HandOver(ctx)
	if files, _ := r.server.quota.InFlight(); len(handed) != 1 || files > 0 {
		r.t.Fatalf("%d connections are handed over, and %d files are left", len(handed), files)
	}
	r.server = NewServer(r.gw, Options{})
	r.socket, r.path = r.serve(r.socket.disk)
	must(r.t, r.socket.Resume(handed[0]))
	handed[0].Close()
}

func TestGuestUnderLoadNoticesNoHandOver(t *testing.T) {
	r := newRig(t, Disk{})
	r.chunks.away.Store(true)
	g, _ := r.connect(vhosttest.Options{Queues: 100}) // whose messages need several sockets
	var load sync.WaitGroup
	done := make(chan struct{})
	repeat := func(do func() error) {
		load.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
					if err := do(); err != nil {
						t.Error(err)
						return
					}
				}
			}
		})
	}
	repeat(g.Sync)
	for _, q := range []*vhosttest.Queue{g.Queues[0], g.Queues[99]} {
		repeat(func() error {
			_, err := q.Run(vhosttest.Load{Write: true, Size: 4 * kib, Span: mib, Depth: 16, For: time.Millisecond})
			return err
		})
	}
	for range 15 {
		until(t, "the guest writes", func() bool {
			exports := r.gw.Status().Exports
			return len(exports) > 0 && len(exports[0].Clients) > 0 && exports[0].Clients[0].Writes > 50
		})
		r.replace(context.Background())
	}
	close(done)
	load.Wait()
}

func TestHandOverKeepsAQueueStoppedAndAMigrationLogged(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	r.want(q, wire.StatusOK, wire.TypeFlush, 0)
	must(t, g.StartLog())
	r.replace(context.Background())
	r.want(q, wire.StatusOK, wire.TypeRead, 0, data(g, mib, 512))
	if page := (g.DataAt + mib) / 4096; g.Log[page/8]>>(page%8)&1 == 0 {
		t.Error("the read is not in the dirty log")
	}
	must(t, g.Stop())
	r.replace(context.Background())
	addWrites(g, 1)
	wantNoAnswer(t, q)
	must(t, g.Start())
	r.collect(q, 1)
}

func TestHandOverThatTimesOutLeavesItsRequestsToTheSuccessor(t *testing.T) {
	r := newRig(t, Disk{})
	g, q := r.connect(vhosttest.Options{})
	r.chunks.hold(everything)
	addWrites(g, 5)
	until(t, "the writes wait", func() bool { return r.chunks.waiting() == 5 })
	c := r.socket.conns()[0]
	ctx, timeOut := context.WithCancel(context.Background())
	go func() {
		until(t, "the queue stops", c.leaving.Load)
		timeOut()
		<-c.ctx.Done()
		r.chunks.release(backend.ErrClosed)
	}()
	r.replace(ctx)
	r.collect(q, 5)
	if !bytes.Equal(r.stored(0, 5*4096), bytesOf(g, data(g, 0, 5*4096))) {
		t.Error("the volume lacks the data")
	}
}

func TestClientThatStaysSilentIsAProblem(t *testing.T) {
	r := newRig(t, Disk{})
	conn, err := net.Dial("unix", r.path)
	must(t, err)
	defer conn.Close()
	until(t, "it is accepted", func() bool { return r.socket.Clients() == 1 })
	if len(r.problems()) > 0 || len(r.gw.Status().Exports) > 0 {
		t.Fatalf("at once there are %v, or the volume is open", r.problems())
	}
	r.socket.conns()[0].silentSince.Store(new(time.Now().Add(-2 * silenceLimit)))
	r.wantComplaint("pause and resume")
}

func TestGuestThatReconnectsBeforeItHasRunAtTheSuccessorIsNotFenced(t *testing.T) {
	r := newRig(t, Disk{})
	g, _ := r.connect(vhosttest.Options{})
	r.wantWrite(g, wire.StatusOK)
	must(t, g.Stop())
	r.replace(context.Background())
	until(t, "the successor has the guest", func() bool {
		exports := r.gw.Status().Exports
		return len(exports) > 0 && len(exports[0].Clients) > 0
	})
	r.disconnect(g)
	must(t, g.Connect(r.path))
	r.wantWrite(g, wire.StatusOK)
}
