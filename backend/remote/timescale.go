package remote

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// TimeScale returns the factor by which the cluster stretches its timeouts, as the leading MDS has last named it, or 0
// if none has. It also stretches MetaOptions.AttemptTimeout.
func (m *Meta) TimeScale() int { return int(m.mds.scale.Load()) }

func (m *Meta) learnScale(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, options ...grpc.CallOption) error {
	var trailer metadata.MD
	err := call(ctx, method, req, reply, conn, append(slices.Clip(options), grpc.Trailer(&trailer))...)
	// Every MDS from version 0.5.0 on names its scale, so one that does not is too old. It is enough to check these two
	// calls, with which a chunkserver and all work on a volume begin.
	isFirst := method == pb.Topology_Register_FullMethodName || method == pb.Meta_GetVolume_FullMethodName
	if err == nil && isFirst && len(trailer.Get(pb.TimeScaleKey)) == 0 {
		return pb.ToStatus(version.TooOld(backend.ErrNotSupported, "the leading MDS"))
	}
	for _, text := range trailer.Get(pb.TimeScaleKey) {
		if n, err := strconv.Atoi(text); err == nil {
			m.mds.scale.Store(int32(timing.Scale(n).Valid()))
		}
	}
	return err
}

// dialAndGuess dials an MDS, and guesses the cluster's time scale from how long that takes (two round trips with TLS).
// On a slow network, a command would otherwise time out before the first answer could name the scale.
func (m *Meta) dialAndGuess(ctx context.Context, address string) (net.Conn, error) {
	began := time.Now()
	conn, err := m.opts.Dialer(ctx, address)
	if guess := int32(time.Since(began) / timing.Scale(2).RoundTrip()); err == nil && guess > m.mds.guess.Load() {
		m.mds.guess.Store(guess)
	}
	return conn, err
}

func (c *mdsConns) likelyScale() timing.Scale {
	return timing.Scale(cmp.Or(c.scale.Load(), c.guess.Load())).Valid()
}

func (c *mdsConns) times() timing.Gateway { return c.likelyScale().Gateway() }

func (c *Chunks) times() timing.Volume { return timing.Of(c.where).Volume() }
