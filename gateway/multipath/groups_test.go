package multipath

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func portalAt(host byte) net.Listener {
	return Advertised{Listener: nowhere{}, As: &net.TCPAddr{IP: net.IPv4(192, 0, 2, host), Port: 4420}}
}

type nowhere struct{ net.Listener }

func (nowhere) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 1} }

func TestGatewaysGetPortalGroupsThatLast(t *testing.T) {
	store := openRecords(t)
	released := fmt.Appendf(nil, `{"group":1,"addresses":["192.0.2.9:4420"],"updated":%q}`, time.Now().Format(time.RFC3339))
	if _, err := store.PutRecord(t.Context(), "nvme-portal/1", released, 0); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		why, gateway string
		host         byte
		flag, want   uint16
	}{
		{"a gateway of version 0.4.0 has the first", "a", 1, 0, 2},
		{"a gateway that is stopped keeps its own", "b", 2, 0, 3},
		{"it has a new address", "a", 3, 0, 2},
		{"it replaces another at the same address", "c", 2, 0, 3},
		{"it was upgraded", "d", 9, 0, 1},
		{"a flag wins", "e", 5, 2, 2},
		{"a flag has taken its group", "a", 3, 0, 4},
		{"its flag was removed", "e", 5, 0, 2},
		{"all are given out", "f", 6, 0, 3},
	} {
		if got, err := AssignGroup(t.Context(), store, "nvme", c.gateway, []net.Listener{portalAt(c.host)}, c.flag, 4); got != c.want || err != nil {
			t.Fatalf("%s: %s gets group %d instead of %d: %v", c.why, c.gateway, got, c.want, err)
		}
	}
}

// absentRecords fail while away is set.
type absentRecords struct {
	store
	away atomic.Bool
}

type store = Records

func (r *absentRecords) Records(ctx context.Context, prefix string) ([]backend.Record, error) {
	if r.away.Load() {
		return nil, backend.ErrUnreachable
	}
	return r.store.Records(ctx, prefix)
}

func TestDiscoveryListsWhatHostsCanReachAlsoWithoutTheMDS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared, quiet := &absentRecords{store: openRecords(t)}, slog.New(slog.DiscardHandler)
		own, other := NewPortals("nvme", 1, shared, quiet), NewPortals("nvme", 2, shared, quiet)
		own.AddListener(portalAt(1))
		other.AddListener(portalAt(2))
		other.Add(&net.TCPAddr{IP: net.IPv6loopback, Port: 4420})
		if _, err := other.announcePortal(t.Context(), "nvme-portal/2", 0); err != nil {
			t.Fatal(err)
		}
		both := []Portal{{"192.0.2.1", 4420, 1}, {"192.0.2.2", 4420, 2}}
		for i, step := range []struct {
			after time.Duration
			away  bool
			want  []Portal
		}{{0, false, both}, {time.Hour, true, both}, {announceEvery, false, both}, {portalLife, false, both[:1]}} {
			time.Sleep(step.after)
			shared.away.Store(step.away)
			if got := own.List(t.Context(), nowhere{}.Addr()); !slices.Equal(got, step.want) {
				t.Errorf("step %d: it lists %v", i, got)
			}
		}
	})
}

func FuzzPortalRecords(f *testing.F) {
	f.Add([]byte(`[{"group":2,"gateway":"a","addresses":["192.0.2.1:4420"]}]`), []byte(`{"group":2,"addresses":["[::1]:1"],"gateway":"b"}`))
	f.Fuzz(func(t *testing.T, assigned, announced []byte) {
		other, _ := decodePortals(announced)
		own := assignment{Gateway: "a", Addresses: []string{"192.0.2.1:4420"}}
		isSelf := other.Gateway == own.Gateway || slices.Equal(other.Addresses, own.Addresses)
		if got := chooseGroup(own, decodeAssignments(assigned), []portalRecord{other}, 63); got == 0 || got > 63 || got == other.Group && !isSelf {
			t.Errorf("got group %d beside %+v", got, other)
		}
	})
}
