package nbd_test

import (
	"bytes"
	"net"
	"sync"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/client"
)

func handOver(t *testing.T, tg *target) []nbd.Handed {
	handed, err := tg.server.HandOver(within(t), func(net.Addr) bool { return true })
	must(t, err)
	must(t, tg.server.Shutdown(within(t)))
	return handed
}

// succeed gives the target a new server on the same gateway and address.
func succeed(t *testing.T, tg *target, handed []nbd.Handed, wrap func(net.Listener) net.Listener) {
	l, err := net.Listen(tg.Network, tg.Address)
	must(t, err)
	tg.server = nbd.NewServer(tg.gateway, nbd.Options{})
	l = tg.server.Resume(l, handed)
	if wrap != nil {
		l = wrap(l)
	}
	for _, h := range handed {
		must(t, h.Socket.Close())
	}
	go tg.server.Serve(l)
}

func TestClientUnderLoadNoticesNoHandOver(t *testing.T) {
	for _, style := range []client.ReplyStyle{client.SimpleReplies, client.StructuredReplies, client.ExtendedHeaders} {
		tg := serve(t, setup{})
		c, rounds := connect(t, tg, style), make(chan struct{})
		var load sync.WaitGroup
		for i, size := range []int{512, 100 << 10, 3 << 20} {
			load.Go(func() {
				want, got, at := make([]byte, size), make([]byte, size), uint64(i)<<22
				for seed := byte(0); ; seed++ {
					if err := c.Write(within(t), pattern(want, seed), at, 0); err != nil {
						t.Error(err)
					} else if err := c.Read(within(t), got, at, 0); err != nil || !bytes.Equal(got, want) {
						t.Errorf("wrong data, %v", err)
					}
					if _, goOn := <-rounds; !goOn {
						return
					}
				}
			})
		}
		for range 10 {
			alive(t, c)
			for range 4 {
				rounds <- struct{}{}
			}
			succeed(t, tg, handOver(t, tg), nil)
		}
		close(rounds)
		load.Wait()
	}
}

func TestHandOverEndsAClientThatTheSuccessorMustNotServe(t *testing.T) {
	requireTLS := func(l net.Listener) net.Listener { return nbd.WithTLS(l, nbd.Encryption{Required: true}) }
	for name, c := range map[string]struct {
		setup
		between func(*target)
		wrap    func(net.Listener) net.Listener
	}{
		"it uses TLS":                {setup: setup{tls: tlsRequired}},
		"it is on TCP":               {setup: setup{network: "tcp"}},
		"the successor requires TLS": {wrap: requireTLS},
		"another volume has the name": {between: func(tg *target) {
			_, err := tg.gateway.RenameVolume(t.Context(), testVolume, "moved")
			must(t, err)
			_, err = tg.gateway.CreateVolume(t.Context(), backend.VolumeSpec{Name: testVolume, Size: testSize})
			must(t, err)
		}},
	} {
		tg := serve(t, c.setup)
		conn := connect(t, tg, client.SimpleReplies)
		alive(t, conn)
		handed := handOver(t, tg)
		if c.between != nil {
			c.between(tg)
		}
		succeed(t, tg, handed, c.wrap)
		if conn.Flush(within(t)) == nil {
			t.Errorf("the client goes on although %s", name)
		}
	}
}
