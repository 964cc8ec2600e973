package monitor

import (
	"context"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// A size is used for sizeLife. Measuring takes at most one part in sizeRest of the time.
	sizeLife = 30 * time.Second
	sizeRest = 50
	maxSizes = 100_000
)

// sizes measures the disk space of the volumes that viewers look at, in the background: that asks the chunkservers.
type sizes struct {
	wanted chan string

	mu    sync.Mutex
	known map[string]size
}

type size struct {
	bytes  *int64
	at     time.Time
	queued bool
}

// of returns nil until the volume is measured.
func (s *sizes) of(name string) *int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.known[name]
	if !known.queued && len(s.wanted) < cap(s.wanted) && time.Since(known.at) > sizeLife+time.Duration(len(s.known))*time.Second/10 {
		if len(s.known) >= maxSizes { // most of them were removed
			clear(s.known)
		}
		s.known[name] = size{bytes: known.bytes, queued: true}
		s.wanted <- name
	}
	return known.bytes
}

func (s *sizes) measure(ctx context.Context, usage func(context.Context, string) (int64, error)) {
	for name := range waits.Each(ctx, s.wanted) {
		began := time.Now()
		bounded, cancel := context.WithTimeout(ctx, loadTimeout)
		bytes, err := usage(bounded, name)
		cancel()
		found := size{at: time.Now()}
		if err == nil {
			found.bytes = &bytes
		}
		s.mu.Lock()
		s.known[name] = found
		s.mu.Unlock()
		await.Sleep(ctx, min(sizeRest*time.Since(began), sizeLife))
	}
}
