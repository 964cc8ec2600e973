package volume

import (
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// attributes has what Meta may change while the volume is open: its size, which only grows, its QoS and its pool.
type attributes struct {
	*common
	throttler *throttler

	size   atomic.Int64
	opened atomic.Pointer[backend.VolumeInfo] // see backend.Resumption
	// moved says that segments may have moved to another pool since the volume was opened.
	moved   atomic.Bool
	growing sync.Mutex // serialises growTo
}

func (a *attributes) setInfo(info backend.VolumeInfo) {
	for {
		old := a.size.Load()
		if info.Size <= old || a.size.CompareAndSwap(old, info.Size) {
			break
		}
	}
	a.throttler.limit(info.QoS)
	opened := *a.opened.Load()
	if opened.MovingFrom != "" || opened.Pool != info.Pool {
		a.moved.Store(true)
	}
	opened.QoS, opened.Pool, opened.MovingFrom = info.QoS, info.Pool, info.MovingFrom
	a.opened.Store(&opened)
}

// moveHasEnded says whether segments have moved since the volume was opened, and no more will.
func (a *attributes) moveHasEnded() bool { return a.moved.Load() && a.opened.Load().MovingFrom == "" }

// A volume may have any size, but a disk made of it (a kernel device, an iSCSI unit) ends with a whole block. A write
// to the rest of that block extends the volume, so that copies of the volume have these bytes too.

// checkRange checks that a request ends within the volume's last checksum block.
func (a *attributes) checkRange(off, length int64) error {
	end := (a.size.Load() + backend.ChecksumBlock - 1) &^ (backend.ChecksumBlock - 1)
	if off < 0 || length < 0 || off > end-length {
		return ErrOutOfRange
	}
	return nil
}

// lengthens says whether r writes past the end.
func (a *attributes) lengthens(r *Request) bool {
	return r.Op == backend.OpWrite && r.Off+r.Len > a.size.Load() && !r.own
}

// lengthen makes the volume longer, and then lets r proceed.
func (pl *pipeline) lengthen(r *Request) {
	pl.resolvers.Go(func() {
		wanted := func() bool { return pl.waitsTooLong(r, question{topic: topicSpace}) == nil }
		if err := pl.retryMeta(wanted, func() error { return pl.attributes.growTo(r.Off + r.Len) }); err != nil {
			r.fail(err)
			r.complete()
			return
		}
		pl.proceed(r)
	})
}

func (a *attributes) growTo(end int64) error {
	a.growing.Lock()
	defer a.growing.Unlock()
	if end <= a.size.Load() {
		return nil
	}
	info, err := a.meta.ResizeVolume(a.ctx, a.name, end)
	if err != nil {
		// Another client may have made it larger.
		now, nowErr := a.meta.Volume(a.ctx, a.name)
		if nowErr != nil || now.Size < end {
			return err
		}
		info = now
	}
	a.setInfo(info)
	return nil
}
