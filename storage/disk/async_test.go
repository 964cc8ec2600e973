package disk

import (
	"bytes"
	"errors"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/storage/disk/aio"
	"github.com/opencurve/curve-nbd/testkit/need"
)

// This file sorts before batches_test.go, whose test ends the use of AIO in this process.
func TestReadQueue(t *testing.T) {
	const block = 4096
	t.Setenv("TMPDIR", "/var/tmp") // tmpfs has everything in the cache
	want := append(AlignedBuffer(4*block), bytes.Repeat([]byte("0123456"), block)[:4*block]...)
	create := func(t *testing.T) *osFile {
		f, err := OS().Create(filepath.Join(t.TempDir(), "f"))
		if err != nil || f.WriteUncached(want, 0) != nil {
			t.Fatal("cannot write a file", err)
		}
		return f.(*osFile)
	}
	ended := make(chan [2]any, QueueSlots)
	q := ReadQueue{Done: func(slot int, ok bool) { ended <- [2]any{slot, ok} }}
	defer q.Close()
	got := AlignedBuffer(2 * block)[:2*block]

	f, spare := create(t), spareReaders().Load()
	if err := q.Add(7, f, got, block); errors.Is(err, errors.ErrUnsupported) || errors.Is(err, aio.ErrRefused) || errors.Is(err, ErrCached) {
		need.Missing(t, "/var/tmp has no asynchronous direct reads: %v", err)
	}
	_ = f.Close() // before the submission
	q.Submit()
	if end := <-ended; end != [2]any{7, true} || !bytes.Equal(got, want[block:3*block]) {
		t.Errorf("the read of a file that was closed meanwhile ends with %v, or has other data", end)
	}
	if _, err := unix.FcntlInt(uintptr(f.reader.fd), unix.F_GETFD, 0); err == nil || spareReaders().Load() != spare {
		t.Error("the descriptor has outlived its file and its read")
	}

	f = create(t)
	defer f.Close()
	_ = q.Add(1, f, got, 3*block)
	q.Submit()
	if end := <-ended; end != [2]any{1, false} {
		t.Errorf("a read beyond the end of the file ends with %v", end)
	}
	_, _ = f.WriteAt(want[:1], 0)
	if err := q.Add(1, f, got, 0); !errors.Is(err, ErrCached) {
		t.Errorf("a range with a dirty page: %v", err)
	}

	f = create(t)
	defer f.Close()
	spare = spareReaders().Swap(0)
	if err := q.Add(1, f, got, 0); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("without a spare descriptor: %v", err)
	}
	spareReaders().Store(spare)
	f.fs.noCachestat.Store(true)
	if err := q.Add(1, f, got, 0); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("without cachestat: %v", err)
	}
}
