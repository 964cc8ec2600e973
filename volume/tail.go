package volume

import "github.com/opencurve/curve-nbd/backend"

// A volume may have any size, but a disk made of it (a kernel device, an iSCSI unit) ends with
// a whole block. A write to the rest of that block makes the volume longer, so that copies of
// the volume have these bytes too.

// checkRange checks that a request ends within the volume's last checksum block.
func (v *Volume) checkRange(off, length int64) error {
	end := (v.size.Load() + backend.ChecksumBlock - 1) &^ (backend.ChecksumBlock - 1)
	if off < 0 || length < 0 || off > end-length {
		return ErrOutOfRange
	}
	return nil
}

// lengthens says whether r writes past the end.
func (v *Volume) lengthens(r *Request) bool {
	return r.Op == backend.OpWrite && r.Off+r.Len > v.size.Load() && !r.own
}

// lengthen makes the volume longer, and then lets r proceed.
func (v *Volume) lengthen(r *Request) {
	v.resolvers.Go(func() {
		wanted := func() bool { return v.waitsTooLong(r, question{topic: topicSpace}) == nil }
		if err := v.retryMeta(wanted, func() error { return v.growTo(r.Off + r.Len) }); err != nil {
			r.fail(err)
			r.complete()
			return
		}
		v.proceed(r)
	})
}

func (v *Volume) growTo(end int64) error {
	v.tailMu.Lock()
	defer v.tailMu.Unlock()
	if end <= v.size.Load() {
		return nil
	}
	info, err := v.meta.ResizeVolume(v.ctx, v.name, end)
	if err != nil {
		// Another client may have made it larger.
		now, nowErr := v.meta.Volume(v.ctx, v.name)
		if nowErr != nil || now.Size < end {
			return err
		}
		info = now
	}
	v.SetInfo(info)
	return nil
}
