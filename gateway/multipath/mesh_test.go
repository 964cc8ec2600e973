package multipath

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// narrow is a connection that stalls for good at the first write that needs a jumbo frame.
type narrow struct {
	net.Conn
	stalled bool
}

func (c *narrow) Write(b []byte) (int, error) {
	c.stalled = c.stalled || len(b) > 8900
	if c.stalled {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestNetworkThatDropsLargePacketsHasNoLink(t *testing.T) {
	for end, want := range []error{forward.ErrSilent, forward.ErrSilent, nil} {
		synctest.Test(t, func(t *testing.T) {
			ctx, mesh := t.Context(), &Mesh{Scale: func() timing.Scale { return timing.MaxScale }}
			mesh.nodes.Store("", &Node{life: ctx, NodeOptions: NodeOptions{Portals: &Portals{}}})
			var ends [2]net.Conn
			ends[0], ends[1] = net.Pipe()
			if want != nil {
				ends[end] = &narrow{Conn: ends[end]}
			}
			go func() { _ = mesh.serveLink(ctx, ends[1]) }()
			link := forward.NewClient(forward.NewLink(ctx, ends[0], time.Second))
			defer link.Close(nil)
			if err := (greeting{}).send(ctx, link); !errors.Is(err, want) {
				t.Errorf("end %d: got %v, want %v", end, err, want)
			}
		})
	}
}
