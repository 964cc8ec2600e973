package gateway

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// distantMeta carries out the calls of an open at once. Their answers take time, and a caller that gives up misses them.
type distantMeta struct {
	backend.Meta
	delay time.Duration
}

func (m *distantMeta) answer(ctx context.Context, err error) error {
	if !waits.Sleep(ctx, m.delay) {
		return ctx.Err()
	}
	return err
}

func (m *distantMeta) OpenVolume(ctx context.Context, name, owner string, mode backend.OpenMode) (backend.Lease, error) {
	lease, err := m.Meta.OpenVolume(ctx, name, owner, mode)
	return lease, m.answer(ctx, err)
}

func (m *distantMeta) PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error) {
	version, err := m.Meta.PutRecord(ctx, key, data, version)
	return version, m.answer(ctx, err)
}

func (m *distantMeta) Segments(ctx context.Context, id backend.VolumeID) ([]backend.Segment, error) {
	all, err := m.Meta.Segments(ctx, id)
	return all, m.answer(ctx, err)
}

func TestAClientThatLeavesDuringItsOpenLeavesTheVolumeFree(t *testing.T) {
	const delay = 100 * time.Millisecond
	for _, writerMayReturn := range []bool{false, true} {
		for leaves := delay / 2; leaves < 5*delay; leaves += delay {
			synctest.Test(t, func(t *testing.T) {
				h := newHosts(t)
				writer := attach.Request{Volume: "v", Policy: attach.Disk}
				if writerMayReturn {
					disk, err := h.a.Attach(ctx, writer)
					must(t, err)
					write(t, disk, 0, 1)
					writer.Stamp = disk.Attachment().Stamp()
					disk.Attachment().Expect()
					disk.Release()
				}
				h.meta.Meta = &distantMeta{h.meta.Meta, delay}
				client, leave := context.WithCancel(ctx)
				defer leave()
				time.AfterFunc(leaves, leave)
				if unit, err := h.b.Attach(client, attach.Request{Volume: "v", Policy: attach.LocalUnit, Kind: attach.Unit}); err == nil {
					unit.Release()
				}
				disk, err := h.a.Attach(ctx, writer)
				if err != nil {
					t.Fatalf("after a client has left %v into its open, with the stamp %d: %v", leaves, writer.Stamp, err)
				}
				disk.Release()
			})
		}
	}
}

func TestAClientThatLeavesDoesNotWaitLongForASilentMDS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHosts(t)
		h.meta.Meta = &distantMeta{h.meta.Meta, time.Hour}
		client, leave := context.WithCancel(ctx)
		defer leave()
		time.AfterFunc(time.Second, leave)
		start := time.Now()
		if _, err := h.b.Open(client, "v"); !errors.Is(err, context.Canceled) || time.Since(start) > time.Second+h.b.times().Call {
			t.Errorf("the open ends after %v with error %v", time.Since(start), err)
		}
	})
}
