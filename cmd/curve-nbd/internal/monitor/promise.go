package monitor

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// promiseLife is how long the changes of other gateways may be missing from the view "promised".
const promiseLife = time.Minute

// promise is a running sum of the sizes of all volumes, so that `volume create` need not list them each time.
type promise struct {
	mu    sync.Mutex
	bytes int64
	at    time.Time
}

// Changed is told of each successful call on the control socket.
func (m *Monitor) Changed(method string, reply any) {
	v, _ := reply.(*pb.Volume)
	p := &m.promise
	p.mu.Lock()
	defer p.mu.Unlock()
	switch method {
	case controlpb.Control_CreateVolume_FullMethodName, controlpb.Control_RecoverVolume_FullMethodName, controlpb.Layers_CloneVolume_FullMethodName:
		p.bytes += min(v.GetSizeBytes(), math.MaxInt64-p.bytes)
	case controlpb.Control_RemoveVolume_FullMethodName:
		p.bytes -= min(v.GetSizeBytes(), p.bytes)
	case controlpb.Control_ResizeVolume_FullMethodName:
		p.at = time.Time{}
	}
}

func (m *Monitor) promised(ctx context.Context) (s Space, err error) {
	if s.Capacity, err = m.askCapacity(ctx, false); err != nil || s.UsableBytes == 0 {
		return s, err
	}
	p := &m.promise
	p.mu.Lock()
	s.PromisedBytes = p.bytes
	known := time.Since(p.at) < promiseLife
	p.mu.Unlock()
	if known {
		return s, nil
	}
	volumes, err := m.Store.Meta.Volumes(ctx, "")
	if s.PromisedBytes = sumOfSizes(volumes); err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.bytes, p.at = s.PromisedBytes, time.Now()
	}
	return s, err
}

func sumOfSizes(volumes []backend.VolumeInfo) (sum int64) {
	for i := range volumes {
		sum += min(volumes[i].Size, math.MaxInt64-sum)
	}
	return sum
}
