package gateway

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/volume"
)

// pulseMeta counts the signs of life, and can hang like an MDS that is away.
type pulseMeta struct {
	backend.Meta
	beats atomic.Int64
	calls atomic.Int64
	hang  atomic.Bool
	modes []backend.OpenMode
}

func (m *pulseMeta) Renew(ctx context.Context, opens []backend.Open) ([]backend.VolumeUpdate, error) {
	m.beats.Add(int64(len(opens)))
	m.calls.Add(1)
	if m.hang.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return m.Meta.Renew(ctx, opens)
}

func (m *pulseMeta) OpenVolume(ctx context.Context, name, owner string, mode backend.OpenMode) (backend.Lease, error) {
	m.modes = append(m.modes, mode)
	return m.Meta.OpenVolume(ctx, name, owner, backend.OpenExclusive)
}

func pulseGateway(t *testing.T, o Options) (*Gateway, *pulseMeta) {
	t.Helper()
	m, err := mds.New(store.NewMemory(), mds.Options{})
	must(t, err)
	meta := &pulseMeta{Meta: m}
	chunks := memory.New()
	g := New(meta, chunks, o)
	if _, err := g.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 64 * mib}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := g.Close(ctx); err != nil {
			t.Errorf("close: %v", err)
		}
		_ = chunks.Close()
		_ = m.Close()
	})
	return g, meta
}

func TestGatewayKeepsItsLeasesWhileVolumesAreOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, meta := pulseGateway(t, Options{Owner: "me"})
		time.Sleep(time.Minute)
		if n := meta.beats.Load(); n != 0 {
			t.Errorf("%d signs of life without a volume", n)
		}
		a, b := mustOpen(t, g, "v"), mustOpen(t, g, "v")
		time.Sleep(time.Minute)
		if n := meta.beats.Load(); n < 59 || n > 61 {
			t.Errorf("%d signs of life in a minute, one each %v wanted, and one for the disk", n, renewEvery)
		}
		a.Release()
		b.Release()
		n := meta.beats.Load()
		time.Sleep(time.Minute)
		if meta.beats.Load() != n {
			t.Error("signs of life after the last volume was closed")
		}
		c := mustOpen(t, g, "v")
		time.Sleep(time.Minute)
		if meta.beats.Load() == n {
			t.Error("no sign of life after a volume was opened again")
		}
		c.Release()
	})
}

func TestIOAndCloseGoOnWhileTheMDSHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, meta := pulseGateway(t, Options{})
		h := mustOpen(t, g, "v")
		r := volume.Request{Op: backend.OpWrite, Len: 4096, Data: make([]byte, 4096), Done: make(waiter, 1)}
		h.Submit(&r) // allocates
		<-r.Done.(waiter)
		meta.hang.Store(true)
		time.Sleep(renewEvery + timing.Scale(1).Gateway().Renew/2)
		r.Reset()
		r.Op, r.Len, r.Data, r.Done = backend.OpWrite, 4096, make([]byte, 4096), make(waiter, 1)
		began := time.Now()
		h.Submit(&r)
		<-r.Done.(waiter)
		if r.Err != nil || time.Since(began) > 0 {
			t.Errorf("a write took %v and ended with %v", time.Since(began), r.Err)
		}
		h.Release()
		if d := time.Since(began); d > 0 {
			t.Errorf("close took %v", d)
		}
	})
}

func TestWhatIsSetElsewhereIsSeen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, meta := pulseGateway(t, Options{})
		h := mustOpen(t, g, "v")
		if _, err := meta.ResizeVolume(ctx, "v", 96*mib); err != nil {
			t.Fatal(err)
		}
		if _, err := meta.SetQoS(ctx, "v", backend.QoS{IOPS: 1}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(renewEvery + timing.Scale(1).Gateway().Renew)
		if size := h.Info().Size; size != 96*mib {
			t.Errorf("the export has %d bytes", size)
		}
		began := time.Now()
		for range 3 {
			must(t, serve(h, backend.OpRead, 0, make([]byte, 4096)))
		}
		if took := time.Since(began); took < 2*time.Second || took > 3*time.Second {
			t.Errorf("3 reads at one a second took %v", took)
		}
		h.Release()
	})
}

func TestTakeOverIsPassedOn(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		g, meta := pulseGateway(t, Options{TakeOver: takeOver})
		mustOpen(t, g, "v").Release()
		want := backend.OpenExclusive
		if takeOver {
			want = backend.OpenTakeOver
		}
		if len(meta.modes) != 1 || meta.modes[0] != want {
			t.Errorf("take over %t opened with modes %v", takeOver, meta.modes)
		}
	}
}
