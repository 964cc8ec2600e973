package disk

import (
	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/storage/disk/aio"
)

// MaxSyncs is how many files SyncTogether takes.
const MaxSyncs = aio.MaxBatch

// SyncTogether calls SyncData for each file, and returns their errors. It submits all fdatasyncs at once with Linux
// AIO, so that the kernel serves many of them with one flush of the disk's cache. If AIO is not available, up to
// goroutines files are synced at a time.
//
// A single fdatasync after the writeback of all files would not be enough: only the file system knows whether another
// file has unsynced metadata without which its data would be lost.
func SyncTogether(files []File, goroutines int) []error {
	calls := make([]aio.Call, len(files))
	all := true
	for i, f := range files {
		fd, ok := f.SyncDescriptor()
		calls[i], all = aio.Call{FD: fd, Err: aio.ErrRefused}, all && ok
	}
	if all {
		aio.Do(calls)
	}
	errs := make([]error, len(files))
	var refused errgroup.Group
	refused.SetLimit(goroutines)
	for i, c := range calls {
		errs[i] = c.Err
		if c.Err == aio.ErrRefused {
			refused.Go(func() error {
				errs[i] = files[i].SyncData()
				return nil
			})
		}
	}
	_ = refused.Wait()
	return errs
}
