package gateway

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// cutOffHosts are two gateways, of which the MDS does not hear the first, though that one
// reaches the chunks and has "v" open.
func cutOffHosts(t *testing.T) (a, b *Gateway, client *Handle) {
	t.Helper()
	m, err := mds.New(store.NewMemory(), mds.Options{LeaseTTL: time.Millisecond})
	must(t, err)
	chunks := sharedStore{memory.New()}
	cut := &silentMeta{Meta: m}
	a, b = New(cut, chunks, Options{Owner: "a"}), New(m, chunks, Options{Owner: "b"})
	t.Cleanup(func() {
		for _, g := range []*Gateway{a, b} {
			if err := g.Close(ctx); err != nil && !errors.Is(err, backend.ErrStaleEpoch) {
				t.Errorf("close: %v", err)
			}
		}
		_ = chunks.Close()
		_ = m.Close()
	})
	if _, err := a.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 3 << 30}); err != nil {
		t.Fatal(err)
	}
	client = openVM(t, a)
	write(t, client, 0, 1)
	cut.silent.Store(true)
	time.Sleep(5 * time.Millisecond) // the lease is over
	return a, b, client
}

func TestWhoLooksAtAVolumeDoesNotTakeIt(t *testing.T) {
	_, b, client := cutOffHosts(t)
	defer client.Release()
	visitor := openVM(t, b)
	defer visitor.Release()
	wantBlock(t, visitor, 0, 1)
	write(t, client, 0, 2)
	wantBlock(t, visitor, 0, 2)
	write(t, visitor, 0, 3)
	if err := serve(client, backend.OpWrite, 0, block(4)); !errors.Is(err, backend.ErrStaleEpoch) {
		t.Errorf("the former owner writes: %v", err)
	}
}

func TestWhoIsCutOffDoesNotGoOnWithAVolumeThatIsGone(t *testing.T) {
	for name, do := range map[string]func(*Gateway) (backend.VolumeInfo, error){
		"removed": func(g *Gateway) (backend.VolumeInfo, error) { return g.RemoveVolume(ctx, "v", false) },
		"renamed": func(g *Gateway) (backend.VolumeInfo, error) { return g.RenameVolume(ctx, "v", "w") },
	} {
		t.Run(name, func(t *testing.T) {
			_, b, client := cutOffHosts(t)
			defer client.Release()
			if _, err := do(b); err != nil {
				t.Fatal(err)
			}
			if err := serve(client, backend.OpWrite, 0, block(2)); !errors.Is(err, backend.ErrStaleEpoch) {
				t.Errorf("a write to the volume: %v", err)
			}
		})
	}
}

// silentMeta can stop hearing that anybody lives.
type silentMeta struct {
	backend.Meta
	silent atomic.Bool
}

func (m *silentMeta) Renew(ctx context.Context, opens []backend.Open) ([]backend.VolumeUpdate, error) {
	if m.silent.Load() {
		return nil, backend.ErrUnreachable
	}
	return m.Meta.Renew(ctx, opens)
}
