package copyset

import (
	"context"
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// delay keeps the changes of a volume out of the log between the two steps of a snapshot, StepPrepare and StepCut. It
// is only an optimisation: if a change gets through anyway, for example under a new leader, the state machine refuses
// the second step.
type delay struct {
	version uint32
	over    <-chan struct{}
	end     context.CancelFunc
}

var errDelayed = errors.New("change waits")

func (p *proposer) delay(ctx context.Context, s backend.SnapshotStep) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.delays[s.Volume].version >= s.Version {
		return
	}
	ctx, end := context.WithTimeout(ctx, timing.Scale(p.opts.TimeScale).Volume().Pause)
	p.delays[s.Volume] = delay{s.Version, ctx.Done(), end}
}

func (p *proposer) endDelay(s backend.SnapshotStep) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d, some := p.delays[s.Volume]; some && d.version <= s.Version {
		d.end()
		delete(p.delays, s.Volume)
	}
}

// delayedLocked says whether the changes of a volume have to wait.
func (p *proposer) delayedLocked(volume backend.VolumeID) bool {
	d, some := p.delays[volume]
	if some && waits.IsClosed(d.over) {
		delete(p.delays, volume)
		return false
	}
	return some
}

func (p *proposer) awaitDelay(volume backend.VolumeID) {
	p.mu.Lock()
	d, some := p.delays[volume]
	p.mu.Unlock()
	if some {
		<-d.over
	}
}
