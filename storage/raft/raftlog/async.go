package raftlog

import (
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// asyncWriter writes a batch and makes it durable with one Linux AIO request, because a blocked thread costs Go more
// CPU time than a small write does. The request makes nothing else in the file durable, so it is used only for a round
// that consists of one batch, as nearly all do.
type asyncWriter struct {
	// refused: a request has been refused, and the reason is logged.
	refused bool
}

// write reports whether the batch is durable. If it is not and there is no error, the caller must write and fsync it,
// and wait for space if need be. An error counts as a failed fsync.
func (a *asyncWriter) write(l *Log, to *segment, batch []byte, off int64) (durable bool, err error) {
	if l.opts.NoAIO || l.opts.planted.has(skipSync) || l.opts.planted.has(finishEarly) {
		return false, nil
	}
	start := time.Now()
	l.busy(true)
	err = to.file.WriteThroughAsync(batch, off)
	l.busy(false)
	switch {
	case err == nil:
		l.syncTook(time.Since(start))
		return true, nil
	case errors.Is(err, errors.ErrUnsupported):
		if !a.refused {
			l.opts.Logger.Info("the raft log uses blocking writes, which take more CPU time", "dir", l.dir, "reason", err)
		}
		a.refused = true
		return false, nil
	}
	err = diskError(fmt.Sprintf("write and sync %d bytes at %#x of %s", len(batch), off, to.path), err)
	if errors.Is(err, backend.ErrNoSpace) { // unlike a second fsync, a second write sends all the data again
		return false, nil
	}
	return false, err
}
