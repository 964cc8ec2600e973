package chunkserver

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestOnlyGoodCopyIsFetchedFromAPeerThatTheLeaderDoesNotReach(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		var cut atomic.Bool // between the first server and the third
		host := func(i int) string { return fmt.Sprintf("127.0.0.%d:", i+1) }
		c := startCluster(t, 3, 1, func(i int, o *Options) {
			o.Listen, o.PeerListen = fmt.Sprint(host(i), 7000+i), fmt.Sprint(host(i), 7010+i)
			o.Net.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				if cut.Load() && i != 1 && strings.HasPrefix(address, host(2-i)) {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return virtual.Dial(ctx, address)
			}
		})
		r := c.dial()
		c.makeLeader(3)
		r.write(1, 100, 0, 7)
		time.Sleep(10 * time.Second)
		c.kill(0)
		r.write(1, 101, 0, 8) // the first server is behind from here on
		cut.Store(true)
		c.start(0)
		for _, disk := range c.disks[1:] {
			if err := disk.Flip("/data/chunks/64/0000000000000064", 64<<10+100, 3); err != nil {
				t.Fatal(err)
			}
		}
		r.wantBlock(1, 100, 0, 7)
	})
}
