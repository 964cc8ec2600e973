package nbd_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// openFiles counts the file descriptors of this process.
func openFiles(t testing.TB) int {
	t.Helper()
	entries, err := os.ReadDir("/proc/self/fd")
	must(t, err)
	return len(entries)
}

func TestTenThousandConnectsLeaveNothing(t *testing.T) {
	tier.SkipQuick(t)
	for _, network := range []string{"unix", "tcp"} {
		tg := serve(t, setup{network: network})
		polite := connect(t, tg, client.SimpleReplies)
		alive(t, polite)
		files, goroutines := openFiles(t), runtime.NumGoroutine()
		endings := [][]byte{
			nil,
			{0, 0},
			client.AppendOption([]byte{0, 0, 0, 3}, client.OptAbort, nil),
			client.AppendOption([]byte{0, 0, 0, 3}, client.OptGo, client.AppendInfoRequest(nil, testVolume)),
			client.AppendOption([]byte{0, 0, 0, 1}, client.OptExportName, []byte(testVolume)),
		}
		var crowd sync.WaitGroup
		for worker := range 8 {
			crowd.Go(func() {
				for i := range 5000 / 8 {
					conn, err := net.Dial(tg.Network, tg.Address)
					for errors.Is(err, syscall.EAGAIN) { // a unix socket's backlog is full
						runtime.Gosched()
						conn, err = net.Dial(tg.Network, tg.Address)
					}
					if err != nil {
						t.Error(err)
						return
					}
					conn.Write(endings[(worker+i)%len(endings)])
					conn.Close()
				}
			})
		}
		gone := make(chan struct{})
		go func() { crowd.Wait(); close(gone) }()
		for busy := true; busy; {
			select {
			case <-gone:
				busy = false
			default:
				alive(t, polite)
			}
		}
		eventually(t, "descriptors and goroutines are back", func() bool {
			return openFiles(t) <= files && runtime.NumGoroutine() <= goroutines
		})
		alive(t, polite)
	}
}

func TestClientsBeyondTheLimitAreToldAndServedLater(t *testing.T) {
	const limit = 5
	tg := serve(t, setup{nbd: nbd.Options{MaxConnections: limit}})
	var clients []*client.Conn
	for range limit {
		clients = append(clients, connect(t, tg, client.SimpleReplies))
	}
	h := dial(t, tg)
	_, err := h.Go(within(t), testVolume)
	wantRefusal(t, err, client.RepErrPolicy)
	if !strings.Contains(err.Error(), "5 clients are connected") {
		t.Errorf("refused with %q", err)
	}
	_, err = h.Info(within(t), testVolume) // asking is free
	must(t, err)
	for _, c := range clients {
		alive(t, c)
	}
	clients[0].Close()
	eventually(t, "the next is served", func() bool {
		h := dial(t, tg)
		w, err := h.Go(within(t), testVolume)
		return err == nil && w.Close() == nil
	})
}

// Connections that say nothing must keep no client out, neither where they come in nor
// elsewhere, and none that is idle.
func TestSilentConnectionsKeepNobodyOut(t *testing.T) {
	const silent, honest = 2000, 500
	tcp := serve(t, setup{network: "tcp"})
	l := listen(t, "unix")
	var serving sync.WaitGroup
	defer serving.Wait()
	defer tcp.stop()
	serving.Go(func() { tcp.server.Serve(l) })
	unix := &target{Target: client.Target{Network: "unix", Address: l.Addr().String(), Export: testVolume}}

	idle := connect(t, tcp, client.SimpleReplies)
	var before, now runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	for range silent {
		plain(t, tcp)
	}
	var clients sync.WaitGroup
	for worker := range 20 {
		clients.Go(func() {
			tg := []*target{tcp, unix}[worker%2]
			for range honest / 20 {
				c, err := client.Open(within(t), tg.Target, client.Options{})
				if err != nil {
					t.Errorf("%s: %v", tg.Network, err)
					return
				}
				err = c.Read(within(t), make([]byte, 4096), 0, 0)
				if err := errors.Join(err, c.Disconnect(within(t))); err != nil {
					t.Errorf("%s: %v", tg.Network, err)
				}
			}
		})
	}
	clients.Wait()
	runtime.GC()
	runtime.ReadMemStats(&now)
	if grown := int64(now.HeapInuse+now.StackInuse) - int64(before.HeapInuse+before.StackInuse); grown > 64*mib {
		t.Errorf("memory grew by %d MiB", grown/mib)
	}
	alive(t, idle)
}

func TestThousandIdleClientsCostLittle(t *testing.T) {
	const greeting, attached = 1000, 500
	// For each client on local TCP, the server searches the thousands of descriptors of this process.
	for _, network := range tier.Size([]string{"unix"}, []string{"unix", "tcp"}) {
		tg := serve(t, setup{network: network, nbd: nbd.Options{MaxConnections: 4096, HandshakeTimeout: time.Minute}})
		var before, now runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		var conns []net.Conn
		for range greeting {
			conns = append(conns, plain(t, tg))
		}
		request := client.AppendOption([]byte{0, 0, 0, 3}, client.OptGo, client.AppendInfoRequest(nil, testVolume))
		reply := make([]byte, 18+20+2+10+20+2+12+20)
		for range attached {
			conn := plain(t, tg)
			_, err := conn.Write(request)
			must(t, err)
			for n := 0; n < len(reply); {
				got, err := conn.Read(reply[n:])
				must(t, err)
				n += got
			}
			conns = append(conns, conn)
		}
		started := time.Now()
		alive(t, connect(t, tg, client.SimpleReplies))
		if took := time.Since(started); took > time.Second {
			t.Errorf("a new client waited %v", took)
		}
		runtime.GC()
		runtime.ReadMemStats(&now)
		used := int64(now.HeapAlloc+now.StackInuse) - int64(before.HeapAlloc+before.StackInuse)
		if each := used / (greeting + attached); each > 40<<10 {
			t.Errorf("%d bytes for each idle connection, want at most 40 KiB", each)
		}
		for _, conn := range conns {
			conn.Close()
		}
	}
}

// scarceListener fails as Accept does when the process is out of descriptors.
type scarceListener struct {
	net.Listener
	failures atomic.Int32
}

func (l *scarceListener) Accept() (net.Conn, error) {
	if l.failures.Add(-1) >= 0 {
		return nil, &net.OpError{Op: "accept", Net: "unix", Err: os.NewSyscallError("accept4", syscall.EMFILE)}
	}
	return l.Listener.Accept()
}

// Close ends the failures, since a real listener that is closed makes no system call.
func (l *scarceListener) Close() error {
	l.failures.Store(0)
	return l.Listener.Close()
}

func TestAcceptGoesOnWhenDescriptorsAreBack(t *testing.T) {
	l := &scarceListener{}
	l.failures.Store(5)
	tg := serve(t, setup{listen: func(inner net.Listener) net.Listener { l.Listener = inner; return l }})
	c := connect(t, tg, client.SimpleReplies)
	alive(t, c)
	if left := l.failures.Load(); left > -1 {
		t.Fatalf("%d failures left", left)
	}
}

func TestShutdownEndsAListenerThatIsOutOfDescriptors(t *testing.T) {
	l := &scarceListener{}
	l.failures.Store(1 << 30)
	tg := serve(t, setup{listen: func(inner net.Listener) net.Listener { l.Listener = inner; return l }})
	poll.Wait{Limit: testTimeout, Every: time.Millisecond}.Until(t, "an accept has failed", func() bool { return l.failures.Load() < 1<<30 })
	tg.stop() // waits for Serve
}

func TestListenerThatBreaksEndsServe(t *testing.T) {
	tg := serve(t, setup{})
	l := listen(t, "unix")
	must(t, l.Close())
	if err := tg.server.Serve(l); !errors.Is(err, net.ErrClosed) {
		t.Fatalf("Serve on a closed listener: %v", err)
	}
}

func TestServeAfterShutdownReturns(t *testing.T) {
	tg := serve(t, setup{})
	tg.stop()
	if err := tg.server.Serve(listen(t, "unix")); err != nil {
		t.Fatal(err)
	}
}

func TestOneServerServesManyListeners(t *testing.T) {
	tg := serve(t, setup{network: "unix"})
	var others sync.WaitGroup
	defer others.Wait()
	defer tg.stop()
	for _, network := range []string{"tcp", "unix", "tcp"} {
		l := listen(t, network)
		others.Go(func() {
			if err := tg.server.Serve(l); err != nil {
				t.Error(err)
			}
		})
		other := &target{Target: client.Target{Network: l.Addr().Network(), Address: l.Addr().String(), Export: testVolume}}
		c := connect(t, other, client.StructuredReplies)
		must(t, c.Write(within(t), []byte(fmt.Sprintf("%-512s", network)), 0, 0))
		c.Close()
	}
}
