package gateway

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// restartA stops gateway a while it has the volume as a device.
func (h *hosts) restartA(t *testing.T) {
	t.Helper()
	disk, err := h.a.Open(ctx, "v")
	must(t, err)
	write(t, disk, 0, 1)
	h.a.KeepForSuccessor("v")
	disk.Release()
}

func TestAGatewayThatRestartsKeepsItsDevicesVolumes(t *testing.T) {
	h := newHosts(t)
	h.restartA(t)
	if _, err := h.b.Open(ctx, "v"); !errors.Is(err, backend.ErrBusy) {
		t.Fatalf("another gateway opens it meanwhile: %v", err)
	}
	lease, err := h.meta.OpenVolume(ctx, "v", "a", backend.OpenExclusive)
	must(t, err)
	if lease.Taken {
		t.Error("the successor has to fence a gateway that has finished its writes")
	}
	if lease, err = h.meta.OpenVolume(ctx, "v", "a", backend.OpenExclusive); err != nil || !lease.Taken {
		t.Errorf("a successor that has crashed is not fenced: %v", err)
	}
}

func TestAGatewayThatDoesNotReturnLosesThemWithItsLease(t *testing.T) {
	h := newHosts(t)
	h.restartA(t)
	h.later.Store(int64(leaseTTL))
	disk, err := h.b.Open(ctx, "v")
	must(t, err)
	defer disk.Release()
	wantBlock(t, disk, 0, 1)
}
