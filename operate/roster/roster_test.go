package roster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
)

func TestAGatewayHasTheStateOfItsNewestAnnouncement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		one, two := NewService(), NewService()
		announce := func(to pb.RosterServer, version string, stopped bool) {
			if _, err := to.Announce(t.Context(), &pb.Announcement{Owner: []byte("gw"), Version: version, Stopped: stopped}); err != nil {
				t.Fatal(err)
			}
		}
		after := func(d time.Duration, want string) {
			t.Helper()
			time.Sleep(d)
			first, _ := one.ListGateways(t.Context(), nil)
			second, _ := two.ListGateways(t.Context(), nil)
			got := ""
			for _, g := range merge(append(first.Gateways, second.Gateways...)) {
				got += g.Version + " " + g.State
			}
			if got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		announce(one, "v1", false)
		after(10*time.Second, "v1 online")
		after(10*time.Second, "v1 down")
		announce(two, "v2", false)
		after(time.Second, "v2 online")
		announce(one, "v2", true)
		after(time.Hour, "v2 stopped")
		after(24*time.Hour, "")
	})
}
