package nbd_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestStatusNamesClients(t *testing.T) {
	for _, network := range []string{"unix", "tcp"} {
		t.Run(network, func(t *testing.T) {
			tg := serve(t, setup{network: network})
			c := connect(t, tg, client.SimpleReplies)
			must(t, c.Write(within(t), make([]byte, 4096), 0, 0))
			must(t, c.Read(within(t), make([]byte, 512), 0, 0))
			var got gateway.Client
			for end := time.Now().Add(testTimeout); min(got.Reads, got.ReadBytes, got.Writes, got.WriteBytes) == 0 && time.Now().Before(end); { // counted once it is answered
				clients := tg.gateway.Status().Exports[0].Clients
				if len(clients) != 1 {
					t.Fatalf("clients %+v, want one", clients)
				}
				got = clients[0]
			}
			pid, uid, address := 0, -1, "127.0.0.1:"
			if network == "unix" {
				pid, uid, address = os.Getpid(), os.Getuid(), "pid:"
			}
			if got.PID != pid || got.UID != uid || !strings.HasPrefix(got.Address, address) || got.Kernel {
				t.Errorf("client %+v, want pid %d, uid %d at %s…", got, pid, uid, address)
			}
			if got.Writes != 1 || got.WriteBytes != 4096 || got.Reads != 1 || got.ReadBytes != 512 {
				t.Errorf("client %+v, want a write of 4096 bytes and a read of 512", got)
			}
		})
	}
}

func TestDisconnectedClientsLeaveTheVolumeFree(t *testing.T) {
	tg := serve(t, setup{})
	first, second := connect(t, tg, client.SimpleReplies), connect(t, tg, client.SimpleReplies)
	if _, err := tg.gateway.Disconnect(within(t), testVolume, "1"); err != nil {
		t.Fatal(err)
	}
	if err := first.Read(within(t), make([]byte, 512), 0, 0); err == nil {
		t.Error("the first client is still connected")
	}
	alive(t, second)
	if cut, err := tg.gateway.Disconnect(within(t), testVolume, ""); err != nil || len(cut) != 1 {
		t.Fatalf("cut off %v, %v", cut, err)
	}
	if _, err := tg.gateway.RemoveVolume(t.Context(), testVolume, false); err != nil {
		t.Error(err)
	}
}

// A client that vanishes while the server waits for room for its next write must not
// keep the volume open.
func TestClientThatVanishesWhileItsWritesWait(t *testing.T) {
	tier.SkipQuick(t)
	tg := serve(t, setup{volumes: []backend.VolumeSpec{{
		Name: testVolume, Size: testSize, Geometry: testGeometry(testBlock), QoS: backend.QoS{BPS: 1, BPSBurst: 1},
	}}})
	w := attach(t, tg, client.SimpleReplies)
	go func() { // more than a client may have under way
		for range 32 {
			b := client.AppendRequest(nil, w.Style, client.Header{Command: client.CmdWrite, Length: mib})
			if _, err := w.NetConn().Write(append(b, make([]byte, mib)...)); err != nil {
				return
			}
		}
	}()
	for end := time.Now().Add(testTimeout); tg.gateway.Status().InFlightBytes < 7*mib; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the writes do not come")
		}
	}
	w.NetConn().Close()
	var err error
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if _, err = tg.gateway.RemoveVolume(t.Context(), testVolume, false); err == nil {
			return
		}
	}
	t.Fatal(err)
}
