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
	// mu guards the fields below.
	mu    sync.Mutex
	bytes sizesByPool
	// at is when the volumes were last listed. It is zero if they must be listed again.
	at time.Time
}

// Changed updates the sum after a successful call on the control socket.
func (m *Monitor) Changed(method string, reply any) {
	v, _ := reply.(*pb.Volume)
	p := &m.promise
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bytes == nil {
		return
	}
	switch method {
	case controlpb.Control_CreateVolume_FullMethodName, controlpb.Control_RecoverVolume_FullMethodName, controlpb.Layers_CloneVolume_FullMethodName:
		p.bytes.add(v.GetPool(), v.GetSizeBytes())
	case controlpb.Control_RemoveVolume_FullMethodName:
		p.bytes[v.GetPool()] -= min(v.GetSizeBytes(), p.bytes[v.GetPool()])
	case controlpb.Control_ResizeVolume_FullMethodName, controlpb.Layers_StartMove_FullMethodName:
		p.at = time.Time{}
	}
}

// promised describes one pool. An unknown one has no space.
func (m *Monitor) promised(ctx context.Context, pool string) (s Space, err error) {
	cluster, err := m.askCluster(ctx, false)
	s.Capacity = m.capacity(*cluster.In(pool))
	if err != nil || s.UsableBytes == 0 {
		return s, err
	}
	p := &m.promise
	p.mu.Lock()
	s.PromisedBytes = p.bytes[pool]
	known := time.Since(p.at) < promiseLife
	p.mu.Unlock()
	if known {
		return s, nil
	}
	volumes, err := m.Store.Meta.Volumes(ctx, "")
	sums := sumOfSizes(volumes)
	s.PromisedBytes = sums[pool]
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.bytes, p.at = sums, time.Now()
	}
	return s, err
}

// sizesByPool has sums of the sizes of volumes, which stop at the largest number.
type sizesByPool map[string]int64

func (sums sizesByPool) add(pool string, size int64) {
	sums[pool] = saturatedSum(sums[pool], size)
}

// saturatedSum adds two sizes, and stops at the largest number.
func saturatedSum(a, b int64) int64 { return a + min(b, math.MaxInt64-a) }

func (sums sizesByPool) total() (all int64) {
	for _, sum := range sums {
		all = saturatedSum(all, sum)
	}
	return all
}

func sumOfSizes(volumes []backend.VolumeInfo) sizesByPool {
	sums := sizesByPool{}
	for i := range volumes {
		sums.add(volumes[i].Pool, volumes[i].Size)
	}
	return sums
}
