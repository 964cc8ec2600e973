package multipath

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

// discover runs a gateway in each of the groups for a few minutes. It returns what discovery lists at the last, and the log of all.
func discover(t *testing.T, groups ...uint16) (listed []Portal, logged string) {
	synctest.Test(t, func(t *testing.T) {
		store, err := embedded.OpenMemory(embedded.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		var text bytes.Buffer
		var running sync.WaitGroup
		log := slog.New(slog.NewTextHandler(&text, nil))
		ctx, stop := context.WithCancel(t.Context())
		for i, group := range groups {
			portals, address := NewPortals("nvme", group, store.Meta(), log), &net.TCPAddr{IP: net.IPv4(192, 0, 2, byte(i+1)), Port: 4420}
			portals.Add(address)
			running.Go(func() { portals.Announce(ctx) })
			time.Sleep(3*announceEvery + time.Second)
			listed = portals.List(ctx, address)
		}
		stop()
		running.Wait()
		logged = text.String()
	})
	return listed, logged
}

func TestDiscoveryListsThePortalsOfOtherGateways(t *testing.T) {
	want := []Portal{{"192.0.2.2", 4420, 2}, {"192.0.2.1", 4420, 1}}
	if listed, logged := discover(t, 1, 2); !slices.Equal(listed, want) || logged != "" {
		t.Errorf("it lists %v, and logs %q", listed, logged)
	}
}

func TestSharedPortalGroupIsAProblemWhileItLasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, err := embedded.OpenMemory(embedded.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		announce := func(host byte) (_ *Portals, stop func()) {
			portals := NewPortals("nvme", 1, store.Meta(), slog.New(slog.DiscardHandler))
			portals.Add(&net.TCPAddr{IP: net.IPv4(192, 0, 2, host), Port: 4420})
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			running.Go(func() { portals.Announce(ctx) })
			return portals, func() { cancel(); running.Wait() }
		}
		first, stopFirst := announce(1)
		defer stopFirst()
		time.Sleep(time.Second)
		second, stopSecond := announce(2)
		defer stopSecond()
		time.Sleep(time.Minute)
		for other, portals := range map[string]*Portals{"192.0.2.2:4420": first, "192.0.2.1:4420": second} {
			p := testkit.ExpectProblem(t, testkit.ProblemsOf(portals.Troubles("--group")), problem.PortalGroupShared, "")
			if !strings.Contains(p.What, other) || !strings.Contains(p.Do, "--group") {
				t.Errorf("the problem names not %s and the flag: %+v", other, p)
			}
		}
		stopSecond()
		time.Sleep(2 * time.Minute)
		if left := first.Troubles("--group"); len(left) > 0 {
			t.Errorf("alone, it reports %+v", left)
		}
	})
}

func TestGatewaysThatShareAPortalGroupNameEachOther(t *testing.T) {
	_, logged := discover(t, 1, 1)
	for _, want := range []string{"the same portal group", "192.0.2.1:4420", "192.0.2.2:4420"} {
		if !strings.Contains(logged, want) {
			t.Errorf("the log lacks %q:\n%s", want, logged)
		}
	}
}
