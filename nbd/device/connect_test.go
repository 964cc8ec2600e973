package device

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func TestReconnectMakesNoCallThatWaitsForTheDevice(t *testing.T) {
	for name, left := range map[string]func(*record){
		"a whole record":         func(*record) {},
		"one without a number":   func(r *record) { r.Index = kernel.AnyDevice },
		"one without block size": func(r *record) { r.BlockSize = 0 },
	} {
		t.Run(name, func(t *testing.T) {
			r, one := newRig(t), spec("a")
			one.Connections, one.BlockSize = 1, 4096
			r.mapped(one)
			r.end()
			records, err := loadState(r.path)
			must(t, err)
			left(&records[0])
			must(t, saveState(r.path, records))
			r.restart()
			r.until("the device is back", func() bool { return r.attached() && r.Devices()[0].BlockSize == 4096 })
			r.kernel.mu.Lock()
			defer r.kernel.mu.Unlock()
			if r.kernel.hung || r.kernel.timers != 1 {
				t.Errorf("a call would have hung: %v; the timer was set %d times", r.kernel.hung, r.kernel.timers)
			}
		})
	}
}

func TestDeviceDoesNotGrowWhileLostRequestsWaitForTheirTimer(t *testing.T) {
	r, slow := newRig(t), spec("a")
	slow.Timeout, r.kernel.inFlight = time.Minute, 1
	r.mapped(slow)
	r.restart()
	r.until("the device is back", r.attached)
	_, err := r.gateway.ResizeVolume(t.Context(), "a", 16<<20)
	must(t, err)
	soon, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := r.Sync(soon, "a"); !errors.Is(err, backend.ErrBusy) {
		t.Fatalf("the device was frozen with a request that nobody answers: %v", err)
	}
	r.kernel.mu.Lock()
	r.kernel.inFlight = 0
	r.kernel.mu.Unlock()
	r.until("the device grows", func() bool { return r.Devices()[0].Size == 16<<20 })
}

func TestMapClearsTheReadOnlyFlagOfAnEarlierUser(t *testing.T) {
	r := newRig(t)
	r.kernel.protected = true
	r.mapped(spec("a"))
	if st, _ := r.kernel.State(0); st.ReadOnly {
		t.Error("the device is read-only")
	}
}

func TestMapTakesAFreeNumberThatIsNotReserved(t *testing.T) {
	r := newRig(t)
	for _, c := range []struct {
		index int
		orAny bool
		want  string
	}{{kernel.AnyDevice, false, "/dev/nbd1"}, {0, true, "/dev/nbd0"}, {0, true, "/dev/nbd3"}, {0, false, ""}} {
		s := spec("a")
		s.Index, s.OrAny, s.Reserved, s.Shared = c.index, c.orAny, []int{0, 2}, true
		if d, err := r.Map(t.Context(), s); d.Path != c.want || errors.Is(err, backend.ErrBusy) != (c.want == "") {
			t.Errorf("%+v: %q, %v", c, d.Path, err)
		}
	}
}

func TestDeviceIsStillListedAsSharedAfterARestart(t *testing.T) {
	r, s := newRig(t), spec("a")
	s.Shared = true
	r.mapped(s)
	r.restart()
	if all := r.Devices(); len(all) != 1 || !all[0].Shared {
		t.Errorf("the devices are %+v", all)
	}
}

func TestStoreThatIsAwayHoldsUpOnlyItsOwnDevices(t *testing.T) {
	store, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	other := gateway.New(store.Meta(), store.Chunks(), gateway.Options{CurveBS: &gateway.CurveBS{ClusterID: "far"}})
	t.Cleanup(func() { other.Close(context.Background()); store.Close() })
	_, err = other.CreateVolume(t.Context(), backend.VolumeSpec{Name: "a", Size: 4 << 20})
	must(t, err)
	var away atomic.Bool
	r := newRig(t)
	r.stores = func(context.Context, string) (*gateway.Gateway, error) {
		if away.Load() {
			return nil, backend.ErrUnreachable
		}
		return other, nil
	}
	r.restart()
	r.mapped(spec("a"))
	far := spec("a")
	far.Store = "bob"
	if d := r.mapped(far); d.Size != 4<<20 || !strings.HasSuffix(r.kernel.seen(1), " far/a") {
		t.Fatalf("%+v is known to udev as %q", d, r.kernel.seen(1))
	}
	away.Store(true)
	r.restart()
	r.until("the gateway's own device works", func() bool { return r.kernel.working(0) })
	if r.kernel.working(1) {
		t.Fatal("the other device is served without its store")
	}
	away.Store(false)
	r.until("the other device works", func() bool { return r.kernel.working(1) })
}

func TestOfSeveralUnmapsOneSucceedsAndTheOthersFindNothing(t *testing.T) {
	r := newRig(t)
	for range 20 {
		r.mapped(spec("a"))
		var all sync.WaitGroup
		var done atomic.Int32
		for range 8 {
			all.Go(func() {
				if _, err := r.Unmap(t.Context(), "a", false); err == nil {
					done.Add(1)
				} else if !errors.Is(err, backend.ErrNotFound) {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if done.Load() != 1 {
			t.Fatalf("%d have unmapped it", done.Load())
		}
	}
}

func TestGuestsDeviceIsMarkedAndLosesItsPartitionsAfterEachResize(t *testing.T) {
	r, guest := newRig(t), spec("a")
	guest.Guest = true
	d := r.mapped(guest)
	r.mapped(spec("b"))
	if !strings.HasPrefix(r.kernel.seen(0), "curve-nbd guest-") || strings.Contains(r.kernel.seen(1), "guest") {
		t.Errorf("udev saw %q for a guest, and %q for the host", r.kernel.seen(0), r.kernel.seen(1))
	}
	isOpaqueAt := func(size int64) bool {
		r.kernel.mu.Lock()
		defer r.kernel.mu.Unlock()
		return r.kernel.devices[0].config.Size == 0 && r.kernel.devices[0].unpartedAt == size && r.kernel.devices[1].unpartedAt == 0
	}
	if d.Size == 0 || !isOpaqueAt(d.Size) {
		t.Errorf("the guest's device of %d bytes had a size before its mark or has partitions, or the host's has none", d.Size)
	}
	r.restart()
	r.until("the device is back", func() bool { return r.kernel.working(0) })
	_, err := r.gateway.ResizeVolume(t.Context(), "a", 2*d.Size)
	must(t, err)
	must(t, r.Sync(t.Context(), "a"))
	r.until("the partitions are gone again", func() bool { return isOpaqueAt(2 * d.Size) })
}
