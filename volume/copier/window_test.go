package copier

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

const (
	testPiece = 1 << 20
	testDepth = 4
)

// stripes returns a job whose source has an extent of data at each multiple of twice that length.
func stripes(length int64) Job {
	return Job{
		End: 256 * length, Piece: testPiece, Depth: testDepth,
		List: func(context.Context, int64, int64) ([]Extent, error) {
			return []Extent{{length, Data}, {length, Same}}, nil
		},
		Read: Buffered(func(_ context.Context, data []byte, _ int64) error {
			copy(data, bytes.Repeat([]byte{1}, len(data)))
			return nil
		}),
	}
}

// inFlight returns the writes that a sink without answers gets, and the memory behind them.
func inFlight(t *testing.T, j Job) (writes, memory int64) {
	synctest.Test(t, func(t *testing.T) {
		var calls, buffers atomic.Int64
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		j.Write = func(ctx context.Context, data []byte, _ int64) error {
			calls.Add(1)
			buffers.Add(int64(cap(data)))
			<-ctx.Done()
			return ctx.Err()
		}
		go func() { _, _ = j.Run(ctx) }()
		synctest.Wait()
		writes, memory = calls.Load(), buffers.Load()
	})
	return writes, memory
}

func TestDataInFlightIsTheSameForLargeAndSmallExtents(t *testing.T) {
	for length, want := range map[int64]int64{2 * testPiece: testDepth, testPiece / 8: 8 * testDepth, BlockSize: maxPieces} {
		if writes, _ := inFlight(t, stripes(length)); writes != want {
			t.Errorf("extents of %d bytes have %d writes in flight, want %d", length, writes, want)
		}
	}
}

func TestRateBoundsTheDataInFlightOfSmallExtents(t *testing.T) {
	j := stripes(BlockSize)
	j.Rate = 16 * BlockSize
	var reads atomic.Int64
	read := j.Read
	j.Read = func(ctx context.Context, off, length int64, use Use) ([]Range, error) {
		reads.Add(length)
		return read(ctx, off, length, use)
	}
	inFlight(t, j)
	if reads.Load() != j.Rate {
		t.Errorf("%d bytes are in flight at %d in a second", reads.Load(), j.Rate)
	}
}

func TestSmallPiecesDoNotHoldTheBuffersOfLargeOnes(t *testing.T) {
	j := stripes(BlockSize)
	_, _ = j.Read(t.Context(), 0, testPiece, func([]byte, int64) error { return nil })
	if writes, memory := inFlight(t, j); memory != writes*BlockSize {
		t.Errorf("%d blocks hold %d bytes", writes, memory)
	}
}

func TestRunsBetweenZerosAreWrittenTogether(t *testing.T) {
	j := stripes(testPiece)
	j.Read = Buffered(func(_ context.Context, data []byte, _ int64) error {
		for at := 0; at < len(data); at += 2 * BlockSize {
			data[at] = 1
		}
		return nil
	})
	if writes, _ := inFlight(t, j); writes != testDepth+maxPieces {
		t.Errorf("%d writes are in flight, want %d", writes, testDepth+maxPieces)
	}
}

func TestCopyGoesOnDuringAWritebackAndFailsWithIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		errDisk := errors.New("disk")
		var written, calls atomic.Int64
		j := stripes(testPiece)
		j.Write = func(_ context.Context, data []byte, _ int64) error {
			written.Add(int64(len(data)))
			return nil
		}
		j.Writeback = func(context.Context) error {
			if calls.Add(1) == 1 {
				synctest.Wait()
			}
			return errDisk
		}
		if _, err := j.Run(t.Context()); err != errDisk || calls.Load() != 1 || written.Load() != j.End/2 {
			t.Errorf("the copy ends with %v after %d writebacks and %d bytes", err, calls.Load(), written.Load())
		}
	})
}
