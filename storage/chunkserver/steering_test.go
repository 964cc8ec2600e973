package chunkserver

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/raft/raftnode"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// leads waits until a server leads copyset 1, and has done so for a while.
func (c *cluster) leads(what string, ok func(backend.ServerID) bool) {
	c.t.Helper()
	c.mds.await(c.t, what, func(m *fakeMDS) bool { l := m.leaderOf(1); return l != 0 && ok(l) })
}

// makeLeader has a server lead copyset 1.
func (c *cluster) makeLeader(id backend.ServerID) {
	c.t.Helper()
	eventually(c.t, "the leadership", func() bool {
		for _, s := range c.servers {
			if l, _ := s.leaders.route(1); l == s.ID() && s.replicas.get(1).TransferLeadership(c.t.Context(), id) == nil {
				return true
			}
		}
		return false
	})
	c.leads("the report of it", func(l backend.ServerID) bool { return l == id })
}

func TestLeaderWithAFullDiskHandsOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		var full atomic.Bool
		c := startCluster(t, 3, 1, func(i int, o *Options) {
			o.Reserve = 4 << 30
			o.Space = func() (int64, int64, error) {
				if i == 0 && full.Load() {
					return 1 << 30, 100 << 30, nil
				}
				return 10 << 30, 100 << 30, nil
			}
		})
		r := c.dial()
		c.makeLeader(1)
		r.write(1, 100, 0, 1)
		full.Store(true)
		began := time.Now()
		c.leads("another leader", func(l backend.ServerID) bool { return l != 1 })
		r.write(1, 100, 4096, 2) // fails the test if there is no space
		t.Logf("another leader has taken a write after %v", time.Since(began).Round(time.Millisecond))
		r.wantBlock(1, 100, 0, 1)
	})
}

func TestLeaderWithAMuchSlowerDiskHandsOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		c.makeLeader(1)
		c.disks[0].OnCall(func(call crashfs.Call) error {
			if call.Op == crashfs.OpSyncData {
				time.Sleep(80 * time.Millisecond)
			}
			return nil
		})
		handedOver := make(chan struct{})
		go func() {
			defer close(handedOver)
			c.leads("another leader", func(l backend.ServerID) bool { return l != 1 })
		}()
		for b := byte(0); ; b++ { // the log shows how slow it is only if it is used
			r.write(1, 100, 0, b)
			select {
			case <-handedOver:
				r.wantBlock(1, 100, 0, b)
			default:
				continue
			}
			break
		}
		// Operators hear of it for as long as it lasts, whether or not anybody writes.
		c.mds.await(t, "the slow disk to be reported", func(m *fakeMDS) bool { return strings.Contains(troubleOf(m, 1), "the disk is slow") })
		testkit.ExpectProblem(t, awaitProblem(t, c.mds, 1, problem.DiskSlow), problem.DiskSlow, "")
		c.disks[0].OnCall(nil)
		c.mds.await(t, "the report that it is mended", func(m *fakeMDS) bool { return troubleOf(m, 1) == "" })
	})
}

func TestDiskThatIsSlowForMomentsIsNotReported(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		var slow atomic.Bool
		c.disks[0].OnCall(func(call crashfs.Call) error {
			if call.Op == crashfs.OpSyncData && slow.Load() {
				time.Sleep(80 * time.Millisecond)
			}
			return nil
		})
		noticed := false
		for began := time.Now(); time.Since(began) < 2*time.Minute; time.Sleep(100 * time.Millisecond) {
			slow.Store(time.Since(began)%time.Minute < 12*time.Second)
			r.write(1, 100, 0, 1)
			noticed = noticed || c.servers[0].watch.slow.Load()
			if trouble := c.servers[0].trouble.String(); trouble != "" {
				t.Fatalf("after %v: %s", time.Since(began), trouble)
			}
		}
		if !noticed {
			t.Error("the disk never counted as too slow to lead")
		}
	})
}

// Pings pass where the MTU is too small for data. Calls do not pass if their connection needs a TLS handshake first.
func TestLeaderWhoseLargePacketsVanishHandsOver(t *testing.T) {
	t.Run("calls pass", func(t *testing.T) { testLargePacketsVanish(t, 1400, 5*time.Second, nil) })
	t.Run("calls vanish too", func(t *testing.T) { testLargePacketsVanish(t, 0, 5*time.Second, nil) })
	t.Run("it is elected again", func(t *testing.T) {
		testLargePacketsVanish(t, 1400, 20*time.Second, func(leader, follower *Server) error {
			link := leader.hosts.link(1)
			link.Release(context.Background())
			link.Follow()
			link.Abdicate(leader.replicas.get(1).Status().Term)
			time.Sleep(time.Millisecond)
			return raftnode.Campaign(follower.hosts.link(1), 2, 1)
		})
	})
}

// meanwhile, unless nil, runs while the first write is stuck.
func testLargePacketsVanish(t *testing.T, mtuOfCalls int, bound time.Duration, meanwhile func(leader, follower *Server) error) {
	virtual.Run(t, func(t *testing.T) {
		var drop atomic.Bool
		c := startCluster(t, 3, 1, func(i int, o *Options) {
			o.Listen, o.PeerListen = fmt.Sprint("127.0.0.1:700", i), fmt.Sprint("127.0.0.1:701", i)
			if i != 0 {
				return
			}
			o.Net.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := virtual.Dial(ctx, address)
				if err != nil {
					return nil, err
				}
				if strings.HasPrefix(address, "127.0.0.1:700") {
					return virtual.WithMTU(conn, mtuOfCalls, &drop), nil
				}
				return virtual.WithMTU(conn, 1400, &drop), nil
			}
		})
		r := c.dial()
		c.makeLeader(1)
		r.write(1, 100, 0, 1)
		drop.Store(true)
		if meanwhile != nil {
			time.AfterFunc(500*time.Millisecond, func() {
				if err := meanwhile(c.servers[0], c.servers[1]); err != nil {
					t.Error(err)
				}
			})
		}
		began := time.Now()
		r.write(1, 100, 4096, 2)
		if took := time.Since(began); took > bound {
			t.Errorf("the write took %v", took)
		}
		c.leads("another leader", func(l backend.ServerID) bool { return l != 1 })
		r.wantBlock(1, 100, 0, 1)
		r.wantBlock(1, 100, 4096, 2)
	})
}

func TestFollowerTakesOverForAClientThatDoesNotReachTheLeader(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		c.makeLeader(1)
		r.write(1, 100, 0, 1)
		r.Claim(2, 1)
		c.leads("the second to lead", func(l backend.ServerID) bool { return l == 2 })
		r.wantBlock(1, 100, 0, 1)
		// It does not go back and forth between two clients.
		r.Claim(3, 1)
		c.leads("the third to lead", func(l backend.ServerID) bool { return l == 3 })
		c.makeLeader(1)
		r.Claim(2, 1)
		time.Sleep(200 * time.Millisecond)
		c.leads("the first to keep it", func(l backend.ServerID) bool { return l == 1 })
	})
}

// A snapshot needs three calls to each leader within one deadline, and is tried again as a whole.
func TestCallerWithAShortDeadlineGetsPastASlowLeader(t *testing.T) {
	const deadline = 2500 * time.Millisecond
	for _, test := range []struct {
		name  string
		delay time.Duration // of all that the client sends to the first leader
		moves bool
	}{
		{"all calls fit in", 700 * time.Millisecond, false},
		{"the last call has little time left", 1200 * time.Millisecond, true},
		{"the second call has little time left", 2400 * time.Millisecond, true},
		{"no call is answered in time", 3 * time.Second, true},
	} {
		t.Run(test.name, virtual.Test(func(t *testing.T) {
			c := startCluster(t, 3, 1, nil)
			c.makeLeader(1)
			first, err := c.mds.Server(t.Context(), 1)
			if err != nil {
				t.Fatal(err)
			}
			var delay atomic.Int64
			client := remote.NewChunks(c.mds, remote.Options{Logger: testLogger(t), Dial: func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := virtual.Dial(ctx, address)
				if err == nil && address == first.Address {
					conn = newLateConn(conn, &delay)
				}
				return conn, err
			}})
			defer client.Close()
			threeCalls := func() (err error) {
				ctx, cancel := context.WithTimeout(t.Context(), deadline)
				defer cancel()
				for i := 0; i < 3 && err == nil; i++ {
					_, err = client.Versions(ctx, 1, nil)
				}
				return err
			}
			if err := threeCalls(); err != nil {
				t.Fatal(err)
			}
			delay.Store(int64(test.delay))
			if err := threeCalls(); (err != nil) != test.moves {
				t.Fatalf("the first try: %v", err)
			}
			time.Sleep(200 * time.Millisecond)
			if err := threeCalls(); err != nil {
				t.Errorf("the second try: %v", err)
			}
			if leader, _ := c.servers[1].leaders.route(1); (leader != 1) != test.moves {
				t.Errorf("%v leads", leader)
			}
		}))
	}
}

// lateConn delivers what is written to it after a delay, and in order.
type lateConn struct {
	net.Conn
	delay *atomic.Int64
	sent  chan struct{} // closed when the last write has been delivered
}

func newLateConn(conn net.Conn, delay *atomic.Int64) *lateConn {
	c := &lateConn{Conn: conn, delay: delay, sent: make(chan struct{})}
	close(c.sent)
	return c
}

func (c *lateConn) Write(p []byte) (int, error) {
	data, earlier, sent := bytes.Clone(p), c.sent, make(chan struct{})
	c.sent = sent
	time.AfterFunc(time.Duration(c.delay.Load()), func() {
		defer close(sent)
		<-earlier
		_, _ = c.Conn.Write(data) // the reader notices a broken connection
	})
	return len(p), nil
}

func TestClaimDuringAForcedElectionDoesNotMakeTheLeaderCampaign(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 1, nil)
		r := c.dial()
		c.makeLeader(1)
		r.write(1, 100, 0, 1)
		time.Sleep(time.Second)
		link, leader := c.servers[0].hosts.link(1), c.servers[0].replicas.get(1)
		term := leader.Status().Term
		link.Release(t.Context())
		link.Follow()
		err := c.servers[1].hosts.link(1).Claim(1)
		time.Sleep(10 * time.Millisecond)
		if err != nil || leader.Status().Term != term {
			t.Errorf("after a claim in term %d, the leader is in term %d (%v)", term, leader.Status().Term, err)
		}
	})
}
