package pb

// This file answers `curve-nbd doctor`, which tests the network from the side of each server.

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// maxAddresses is enough for a machine with 250 disks.
	maxAddresses = 512
	maxPadding   = 256 << 10
	dialTimeout  = 3 * time.Second
)

// NetworkService implements NetworkServer.
type NetworkService struct{ UnimplementedNetworkServer }

// Probe implements NetworkServer.
func (NetworkService) Probe(ctx context.Context, r *ProbeRequest) (*ProbeReply, error) {
	if len(r.Connect) > maxAddresses || len(r.Padding) > maxPadding {
		return nil, fmt.Errorf("%w: a probe has at most %d addresses and %d bytes of padding", backend.ErrInvalid, maxAddresses, maxPadding)
	}
	reply := &ProbeReply{Padding: r.Padding, Failures: make([]string, len(r.Connect)), NowNs: time.Now().UnixNano()}
	var dialing sync.WaitGroup
	for i, address := range r.Connect {
		dialing.Go(func() {
			if conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", address); err != nil {
				reply.Failures[i] = err.Error()
			} else {
				conn.Close()
			}
		})
	}
	dialing.Wait()
	return reply, nil
}
