package roster

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

func TestSuccessorRemembersADeadGatewayUntilItIsHeardOrADayOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		announce := func(to pb.RosterServer, owner string) {
			if _, err := to.Announce(t.Context(), &pb.Announcement{Owner: []byte(owner), Host: []byte("pod"), Site: site.Site{Machine: "n1"}.Encode()}); err != nil {
				t.Fatal(err)
			}
		}
		first, second := NewService(), NewService()
		announce(first, "dead")
		time.Sleep(time.Minute)
		announce(first, "alive")
		earlier := Known(t.Context(), first)
		if all := Known(t.Context(), second, earlier...); len(all) != 1 || all[0].Owner != "dead" || all[0].State != Down || all[0].Machine() != "n1" {
			t.Errorf("the successor knows %+v", all)
		}
		announce(second, "dead")
		if all := Known(t.Context(), second, earlier...); len(all) != 1 || all[0].State != Online {
			t.Errorf("once it is back: %+v", all)
		}
		time.Sleep(keepFor)
		if all := Known(t.Context(), NewService(), earlier...); len(all) != 0 {
			t.Errorf("after a day: %+v", all)
		}
	})
}

func TestForgottenGatewayIsStoppedAtEveryMDSUntilItRunsAgain(t *testing.T) {
	var addresses []string
	services := []pb.RosterServer{NewService(), NewService()}
	for _, service := range services {
		on, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		pb.RegisterRosterServer(server, service)
		go server.Serve(on)
		defer server.Stop()
		addresses = append(addresses, on.Addr().String())
	}
	gone := Gateway{Owner: "gw", Host: "n1", Version: "v4", State: Down, StartedAt: "2026-01-02T03:04:05Z", Address: "192.0.2.1"}
	gone.SeenAt = time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)
	if err := Forget(t.Context(), nil, addresses, gone); err != nil {
		t.Fatal(err)
	}
	for _, service := range services {
		if all := Known(t.Context(), service, gone); len(all) != 1 || all[0].State != Stopped || all[0].Host != "n1" || all[0].StartedAt != gone.StartedAt ||
			all[0].Address != gone.Address || all[0].SeenAt > time.Now().Add(-time.Minute).UTC().Format(time.RFC3339) {
			t.Errorf("an MDS knows %+v", all)
		}
	}
	Announce(t.Context(), nil, addresses, &pb.Announcement{Owner: []byte("gw")})
	if all, err := List(t.Context(), nil, addresses); err != nil || len(all) != 1 || all[0].State != Online {
		t.Errorf("after its start: %+v, %v", all, err)
	}
}
