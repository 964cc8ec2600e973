package vdisk_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"math"
	"sync"
	"testing"
	"testing/iotest"

	"go.uber.org/goleak"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/vdisk"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func is(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("%s: %v, want %v", what, err, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// keep has the store closed when the test ends.
func keep(t *testing.T, store *vdisk.Store, err error) *vdisk.Store {
	t.Helper()
	is(t, "open the store", err, nil)
	t.Cleanup(func() { is(t, "close the store", store.Close(), nil) })
	return store
}

func inMemory(t *testing.T) *vdisk.Store {
	b, err := embedded.OpenMemory(embedded.Options{})
	is(t, "open the backend", err, nil)
	t.Cleanup(func() { b.Close() })
	return keep(t, vdisk.New(b.Meta(), b.Chunks(), vdisk.Options{}), nil)
}

func create(t *testing.T, store *vdisk.Store, name string, size int64) *vdisk.Disk {
	t.Helper()
	is(t, "create", store.Create(t.Context(), name, size), nil)
	disk, err := store.Open(t.Context(), name)
	is(t, "open", err, nil)
	return disk
}

// write writes random bytes, and returns them.
func write(t *testing.T, disk *vdisk.Disk, off int64, length int) []byte {
	t.Helper()
	data := make([]byte, length)
	rand.Read(data)
	if n, err := disk.WriteAt(data, off); n != length || err != nil {
		t.Errorf("write of %d bytes at %d: %d, %v", length, off, n, err)
	}
	return data
}

func want(t *testing.T, disk *vdisk.Disk, off int64, data []byte) {
	t.Helper()
	got := bytes.Repeat([]byte{0xee}, len(data))
	if n, err := disk.ReadAt(got, off); n != len(data) || err != nil || !bytes.Equal(got, data) {
		t.Errorf("read of %d bytes at %d: %d, %v, the right bytes: %t", len(data), off, n, err, bytes.Equal(got, data))
	}
}

// exercise is what must work on every backend. The volume is new, and has more than 20 MiB.
func exercise(t *testing.T, disk *vdisk.Disk) {
	t.Helper()
	want(t, disk, 12345, make([]byte, 5000))
	var writers sync.WaitGroup
	for i := range int64(8) { // neighbours share blocks
		writers.Go(func() { want(t, disk, i*3001, write(t, disk, i*3001, 3001)) })
	}
	writers.Wait()
	const across = 16<<20 - 777 // two chunks
	want(t, disk, across, write(t, disk, across, gateway.MaxBuffer+4097))
	is(t, "sync", disk.Sync(), nil)
}

func TestEndOfTheVolume(t *testing.T) {
	const size = 10000 // not whole blocks
	disk := create(t, inMemory(t), "v", size)
	data := write(t, disk, 0, size)
	is(t, "as a reader", iotest.TestReader(io.NewSectionReader(disk, 0, size), data), nil)
	for _, c := range []struct {
		off  int64
		n    int
		want error
	}{{size - 10, 10, nil}, {size - 4, 4, io.EOF}, {size, 0, io.EOF}, {math.MaxInt64, 0, io.EOF}} {
		if n, err := disk.ReadAt(make([]byte, 10), c.off); n != c.n || err != c.want {
			t.Errorf("read at %d: %d, %v; want %d, %v", c.off, n, err, c.n, c.want)
		}
	}
	is(t, "read before the start", errorOf(disk.ReadAt(data, -1)), backend.ErrInvalid)
	for _, off := range []int64{-1, size - 9, math.MaxInt64} {
		is(t, "write outside", errorOf(disk.WriteAt(make([]byte, 10), off)), backend.ErrInvalid)
		is(t, "trim outside", disk.Trim(off, 10), backend.ErrInvalid)
	}
	is(t, "trim backwards", disk.Trim(10, -1), backend.ErrInvalid)
	want(t, disk, 0, data)
	if got, err := disk.Size(); got != size || err != nil {
		t.Errorf("size %d, %v", got, err)
	}
}

func TestTrimmedRangeReadsAsZeros(t *testing.T) {
	disk := create(t, inMemory(t), "v", 1<<20)
	data := write(t, disk, 0, 1<<20)
	is(t, "trim", disk.Trim(100, 200_000), nil)
	is(t, "unmap", errorOf(vdisk.Gotgt{Disk: disk}.Unmap(512<<10, 512)), nil)
	clear(data[100:200_100])
	clear(data[512<<10:][:512])
	want(t, disk, 0, data)
}

func TestReadOnlyDiskRefusesChanges(t *testing.T) {
	store := inMemory(t)
	writer := create(t, store, "v", 1<<20)
	reader, err := store.OpenReadOnly(t.Context(), "v")
	is(t, "open", err, nil)
	data := write(t, writer, 0, 100)
	is(t, "write", errorOf(reader.WriteAt([]byte{1}, 0)), backend.ErrReadOnly)
	is(t, "trim", reader.Trim(0, 4096), backend.ErrReadOnly)
	is(t, "sync", reader.Sync(), nil)
	want(t, reader, 0, data)
}

func TestCloseMeetsCalls(t *testing.T) {
	store := inMemory(t)
	disk := create(t, store, "v", 64<<20)
	var started, callers sync.WaitGroup
	for range 4 {
		started.Add(1)
		callers.Go(func() {
			data := write(t, disk, 0, 8192)
			started.Done()
			var err error
			for err == nil {
				_, err = disk.WriteAt(data, 16<<20-4096) // it is queued
			}
			if !errors.Is(err, backend.ErrClosed) {
				t.Error(err)
			}
		})
	}
	started.Wait()
	is(t, "close the store", store.Close(), nil)
	callers.Wait()
	is(t, "close again", disk.Close(), nil)
	is(t, "read", errorOf(disk.ReadAt(make([]byte, 1), 0)), backend.ErrClosed)
	is(t, "size", errorOf(disk.Size()), backend.ErrClosed)
	is(t, "sync", disk.Sync(), backend.ErrClosed)
	is(t, "open", errorOf(store.Open(t.Context(), "v")), backend.ErrClosed)
	is(t, "create", store.Create(t.Context(), "w", 1), backend.ErrClosed)
}

func TestIOAllocatesNothing(t *testing.T) {
	disk := create(t, inMemory(t), "v", 1<<20)
	data := write(t, disk, 0, 4096)
	if n := testing.AllocsPerRun(200, func() {
		_, _ = disk.WriteAt(data, 0)
		_, _ = disk.ReadAt(data, 0)
	}); n > 1 { // the race detector empties pools
		t.Errorf("%v allocations", n)
	}
}
