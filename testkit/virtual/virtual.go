// Package virtual runs tests in the virtual time of testing/synctest. Timeouts then cost nothing, and a busy
// machine cannot make one expire. Only tests import it.
//
// Virtual time passes only while all goroutines wait for channels, timers or a sync.Cond. So a test must use Listen
// and Dial instead of sockets, and a lock that is held during such a wait must be a waits.Mutex.
package virtual

import (
	"context"
	"fmt"
	"net"
	"os"
	"runtime"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/testkit/faults"
)

// standstill is the real time after which a test counts as hanging.
const standstill = 3 * time.Minute

// loopback is the network of the test that runs, nil outside Run.
var loopback atomic.Pointer[network]

type network struct {
	*Process
	lastPort atomic.Int64
}

// Run runs a test in virtual time. The test must not be parallel, and cannot have subtests: use Test for each.
func Run(t *testing.T, test func(*testing.T)) {
	t.Helper()
	// Pools keep channels, and a channel belongs to the test that made it. Two collections empty the pools.
	emptyPools := func() { runtime.GC(); runtime.GC() }
	emptyPools()
	defer emptyPools()
	hangs := time.AfterFunc(standstill, func() {
		_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 2)
		panic(t.Name() + " stands still: a goroutine waits for a sync.Mutex or never sleeps, or a server does not close")
	})
	defer hangs.Stop()
	defer loopback.Store(nil)
	defer func() {
		// Raft never answers some futures when it shuts down, and each leaves a goroutine behind.
		if p := recover(); p != nil && !strings.Contains(fmt.Sprint(p), "main bubble goroutine has exited") {
			panic(p)
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		loopback.Store(&network{Process: NewNetwork(1).Start("127.0.0.1")})
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for goroutines that end with a timeout
		test(t)
	})
}

// Test is Run for t.Run.
func Test(test func(*testing.T)) func(*testing.T) {
	return func(t *testing.T) { Run(t, test) }
}

// Listen listens at a loopback address: in memory during Run, else by TCP. Port 0 chooses one that no other test
// gets, even after the listener is closed, so the clients of a killed server never reach another test's server.
func Listen(address string) (net.Listener, error) {
	_, text, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	port, err := strconv.Atoi(text)
	if err != nil {
		return nil, err
	}
	if n := loopback.Load(); n != nil {
		if port == 0 {
			port = 10000 + int(n.lastPort.Add(1))
		}
		return n.Listen(port), nil
	}
	if port == 0 {
		if address, err = faults.FreeAddress(); err != nil {
			return nil, err
		}
	}
	return net.Listen("tcp", address)
}

// Dial connects to a listener of Listen.
func Dial(ctx context.Context, address string) (net.Conn, error) {
	if n := loopback.Load(); n != nil {
		return n.Dial(ctx, address)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}
