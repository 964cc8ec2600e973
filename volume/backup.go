package volume

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume/internal/route"
)

// Backup is the source of a volume that is in use while it is being restored. It reads as zeros beyond its end. Methods
// may be called concurrently, and are retried after backend.ErrUnreachable.
type Backup interface {
	Read(ctx context.Context, data []byte, off int64) error
	// Extents is like Volume.Extents.
	Extents(ctx context.Context, off, length int64, maxExtents int) ([]backend.Extent, error)
	// Empty says whether a range is known to have only zeros. It does no IO.
	Empty(off, end int64) bool
	// Close frees memory and connections. It may be repeated.
	Close()
}

// ErrFilled is what Backup.Read may return for a range whose data has all been through Fill and Flush. The volume
// then reads its own chunks. Fill stores no zeros, so without this answer they would need the backup until the end.
var ErrFilled = errors.New("the volume has this range already")

// Data that clients read from a backup is also stored in the volume, in multiples of keepUnit; a backup reads that much
// as cheaply as one block. While keepLimit bytes are being stored, further data is left to the restore.
const (
	keepUnit  = 128 << 10
	keepLimit = 16 << 20
)

// backupSource is the source of a clone that has backend.FromBackup.
type backupSource struct {
	*common
	lease *lease
	// store is clone.store, for the blocks that clients have read.
	store func(ctx context.Context, data []byte, off int64) error
	// submitPart starts a request on the volume's own chunks.
	submitPart func(*Request)

	// isExport says that the backup is the NBD export of a lazy import.
	isExport bool
	backup   Backup
	size     int64 // of the volume at its open, which covers the backup
	readOnly bool
	keeping  *semaphore.Weighted
	reads    sync.WaitGroup
}

func newBackupSource(c *clone, info backend.VolumeInfo, o Options) *backupSource {
	return &backupSource{
		common: c.common, lease: c.lease, store: c.store, submitPart: c.submitPart,
		isExport: info.Importing(), backup: o.Backup(info), size: info.Size, readOnly: o.ReadOnly, keeping: semaphore.NewWeighted(keepLimit),
	}
}

func (b *backupSource) Size() int64     { return b.size }
func (*backupSource) Try(*Request) bool { return false }
func (*backupSource) Stalls() []Stall   { return nil }
func (*backupSource) giveUp(error)      {} // it waits no longer than the volume does

func (b *backupSource) stop() {
	b.reads.Wait()
	b.backup.Close()
}

func (b *backupSource) allocatedRun(off, end int64) (to int64, allocated bool) {
	segment := b.geometry.SegmentSize
	to = min(end, (off/segment+1)*segment)
	return to, off < b.size && !b.backup.Empty(off, to)
}

func (b *backupSource) Submit(r *Request) {
	b.reads.Go(func() {
		off, end := r.Off, r.Off+r.Len
		err := b.ask(cmp.Or(r.Wanted, context.Background()), r.Arrived, func(ctx context.Context) error { return b.backup.Read(ctx, r.Data, off) })
		if errors.Is(err, ErrFilled) {
			b.submitPart(r)
			return
		}
		r.Err, r.Hole = err, err == nil && b.backup.Empty(off, end)
		from, to := b.keptRange(off, end)
		if err != nil || r.Hole || b.readOnly || b.follows || !b.keeping.TryAcquire(to-from) {
			r.Done.RequestDone(r)
			return
		}
		defer b.keeping.Release(to - from)
		var data []byte
		if from == off && to == end {
			data = bytes.Clone(r.Data)
		}
		r.Done.RequestDone(r)
		b.keep(data, from, to)
	})
}

// keptRange returns the range that the volume stores after a read. A backup has to decode a whole frame anyway, so the
// range is rounded to keepUnit. An NBD export would have to send every extra block, so there it is rounded only to
// blocks.
func (b *backupSource) keptRange(off, end int64) (from, to int64) {
	unit := int64(keepUnit)
	if b.isExport {
		unit = blockSize
	}
	return off / unit * unit, min((end+unit-1)/unit*unit, b.size)
}

// keep stores a range of the backup, which it reads first if data is nil. That is only an optimization, so it ignores
// errors; the restore will meet and report them.
func (b *backupSource) keep(data []byte, off, end int64) {
	if data == nil {
		data = make([]byte, end-off)
		if b.backup.Read(b.ctx, data, off) != nil {
			return
		}
	}
	if b.lease.enter(b.ctx) == nil {
		defer b.lease.gate.exit()
		_ = b.store(b.ctx, data, off)
	}
}

func (b *backupSource) Extents(ctx context.Context, off, length int64, maxExtents int, dst []backend.Extent) ([]backend.Extent, error) {
	err := b.ask(ctx, Now(), func(ctx context.Context) error {
		found, err := b.backup.Extents(ctx, off, length, maxExtents)
		if err == nil {
			dst = append(dst, found...)
		}
		return err
	})
	return dst, err
}

// ask calls the backup, and retries while it is unreachable, until the volume's deadline.
func (b *backupSource) ask(wanted context.Context, arrived time.Time, call func(context.Context) error) error {
	ctx, cancel := context.WithCancel(wanted)
	defer cancel()
	defer context.AfterFunc(b.ctx, cancel)()
	if b.deadline > 0 {
		defer time.AfterFunc(b.deadline-Now().Sub(arrived), cancel).Stop()
	}
	for n := 0; ; n++ {
		err := call(ctx)
		if err == nil && b.isExport { // Once the import is done, the export may change, so a follower checks that it is not.
			return b.checkNeeded(ctx)
		}
		if err == nil {
			return nil
		}
		if gone := cmp.Or(b.router.Fatal(), b.checkNeeded(ctx)); gone != nil || !errors.Is(err, backend.ErrUnreachable) {
			return cmp.Or(gone, err)
		}
		if !waits.Sleep(ctx, route.TroublePause.At(n)) {
			return cmp.Or(wanted.Err(), fmt.Errorf("%w: gave up waiting for the source of %q: %v", backend.ErrIO, b.name, err))
		}
	}
}

// checkNeeded returns ErrStaleEpoch to a follower if the owner has finished the restore. The backup may be gone by
// then, so the volume must be followed anew.
func (b *backupSource) checkNeeded(ctx context.Context) error {
	if !b.follows {
		return nil
	}
	if now, err := b.meta.Volume(ctx, b.name); err == nil && now.Source == 0 {
		return fmt.Errorf("%w: the restore of %q is done", backend.ErrStaleEpoch, b.name)
	}
	return nil
}

// Fill is one step of a restore: it stores those blocks of data that the volume has not changed itself. off must be a
// multiple of the block size, and so must the end, unless it is the end of the backup. The caller fetches the data
// first, so that no request waits for the backup. On a volume without a source, Fill does nothing.
func (v *Volume) Fill(ctx context.Context, data []byte, off int64) error {
	if err := v.lease.enter(ctx); err != nil {
		return err
	}
	defer v.gate.exit()
	return v.clone.store(ctx, data, off)
}

// store is Volume.Fill for a caller that has entered the gate. c may be nil.
func (c *clone) store(ctx context.Context, data []byte, off int64) error {
	end := off + int64(len(data))
	if !c.enter() {
		return nil
	}
	defer c.exit()
	defer c.locks.unlock(c.locks.lock(off, roundUp(end)))
	r := &Request{Op: backend.OpWrite, Off: off, Arrived: Now(), Wanted: ctx}
	runs, err := c.owned.runs(r, off, end)
	if err != nil {
		return err
	}
	for from, to := range rangesOf(runs, off, true) {
		if err := c.put(r, data[from-off:to-off], from); err != nil {
			return err
		}
	}
	return nil
}

// NeedsSource says whether a read of a range could still go to the source of a clone, a restore or an import.
func (v *Volume) NeedsSource(ctx context.Context, off, length int64) (bool, error) {
	if err := v.lease.enter(ctx); err != nil {
		return false, err
	}
	defer v.gate.exit()
	if !v.clone.enter() {
		return false, nil
	}
	defer v.clone.exit()
	runs, err := v.clone.owned.runs(&Request{Op: backend.OpRead, Off: off, Arrived: Now(), Wanted: ctx}, off, off+length)
	return slices.ContainsFunc(runs, func(e backend.Extent) bool { return e.Hole }), err
}

// Flush makes durable what was written, also through earlier opens.
func (v *Volume) Flush(ctx context.Context) error { return v.await(ctx, &Request{Op: backend.OpFlush}) }

// DetachBackup ends a restore. Blocks that were not passed to Fill read as zeros from now on. If there are any, nobody
// may use the volume during the call.
func (v *Volume) DetachBackup(ctx context.Context) error {
	err := v.detach(ctx)
	if err == nil && v.clone != nil {
		if b, is := v.clone.source.(*backupSource); is {
			b.backup.Close()
		}
	}
	return err
}
