package monitor

import (
	"context"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// A size is used for at least sizeLife. After each measurement, measuring pauses for sizeRest times as long, up to
	// sizeLife.
	sizeLife = 30 * time.Second
	sizeRest = 50
	maxSizes = 100_000
)

// A volume is queued for measuring only while the queue is shorter than these. So the volumes that a viewer sees do not
// wait behind thousands that are only summed up or sorted.
const (
	queueOfShown  = maxPage
	queueOfHidden = 50
)

// sizes measures the disk space of the volumes that viewers look at. It does so in the background, because that asks
// the chunkservers. Sizes are kept by ID, since a name may pass to another volume.
type sizes struct {
	wanted chan *backend.VolumeInfo

	// mu guards known.
	mu    sync.Mutex
	known map[backend.VolumeID]size
}

// size is what a volume took at a time. It is not measured before the first attempt, and after one that has failed.
type size struct {
	bytes            int64
	at               time.Time
	measured, queued bool
}

// of returns the last size of a volume. If that is old, it queues the volume, unless longestQueue others wait.
func (s *sizes) of(v *backend.VolumeInfo, longestQueue int) size {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.known[v.ID]
	if !known.queued && len(s.wanted) < longestQueue && time.Since(known.at) > sizeLife+time.Duration(len(s.known))*time.Second/10 {
		if len(s.known) >= maxSizes { // most of them were removed
			clear(s.known)
		}
		known.queued = true
		s.known[v.ID] = known
		s.wanted <- new(*v) // A pointer into a catalog would keep all of it in memory.
	}
	return known
}

func (s *sizes) measure(ctx context.Context, usage func(context.Context, *backend.VolumeInfo) (int64, error)) {
	for v := range waits.Each(ctx, s.wanted) {
		began := time.Now()
		bounded, cancel := context.WithTimeout(ctx, loadTimeout)
		bytes, err := usage(bounded, v)
		cancel()
		s.mu.Lock()
		s.known[v.ID] = size{bytes: bytes, at: time.Now(), measured: err == nil}
		s.mu.Unlock()
		waits.Sleep(ctx, min(sizeRest*time.Since(began), sizeLife))
	}
}

// usageOf fails if the name of a volume has passed to another, whose size it would report otherwise.
func (m *Monitor) usageOf(ctx context.Context, v *backend.VolumeInfo) (int64, error) {
	bytes, err := m.Gateway.Usage(ctx, v.Name)
	if err != nil {
		return 0, err
	}
	named, err := m.Gateway.Volume(ctx, v.Name)
	if err != nil || named.ID != v.ID {
		return 0, backend.ErrNotFound
	}
	return bytes, nil
}
