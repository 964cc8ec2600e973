package attachinfo

import (
	"encoding/xml"
	"os/exec"
	"reflect"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

func TestListenerFitsWhereTheMachineIs(t *testing.T) {
	const unix, local, open = "nbd unix:/run/n", "nbd tcp:127.0.0.1:1", "nbd tcp:0.0.0.0:2"
	for _, c := range []struct {
		listeners []string
		host      string
		want      Route
	}{
		{[]string{"control unix:/run/c", open, local, unix}, "", Route{Socket: "/run/n"}},
		{[]string{open, local}, "", Route{Host: "127.0.0.1", Port: "1"}},
		{[]string{open}, "", Route{Host: "127.0.0.1", Port: "2", TLS: true}},
		{[]string{unix, local, open}, "store", Route{Host: "store", Port: "2", TLS: true}},
		{[]string{unix, local, "iscsi tcp:0.0.0.0:3"}, "store", Route{}},
	} {
		got := Route{Via: NBD}
		err := got.chooseListener(&controlpb.Status{Listeners: c.listeners, SecureNbd: []string{"0.0.0.0:2"}}, c.host)
		got.Via = ""
		if !reflect.DeepEqual(got, c.want) || (err != nil) != reflect.DeepEqual(c.want, Route{}) {
			t.Errorf("%v from %q: got %+v, %v", c.listeners, c.host, got, err)
		}
	}
}

func TestUnitComesWithAnInitiatorAndAUserThatMayUseIt(t *testing.T) {
	targets := []*controlpb.Target{{
		Name: "t", Units: []*controlpb.Unit{{Number: 0, VolumeId: 1}, {Number: 5, VolumeId: 2, ReadOnly: true, LogicalBlockBytes: 4096}},
		Access: []*controlpb.Access{{Initiator: "a", Units: []int32{0}}, {Initiator: "b", AllUnits: true}},
		Login:  &controlpb.Login{Users: []string{"of-a", "of-b"}, Initiators: []string{"a", "b"}},
	}}
	var got Route
	if err := got.chooseUnit(targets, 2, ""); err != nil || !reflect.DeepEqual(got, Route{Target: "t", LUN: 5, BlockSize: 4096, ReadOnly: true, Initiator: "b", User: "of-b"}) {
		t.Errorf("got %+v, %v", got, err)
	}
	if err := new(Route).chooseUnit(targets, 2, "a"); err == nil || !strings.Contains(err.Error(), "acl add") {
		t.Errorf("for an initiator that may not see it: %v", err)
	}
}

func TestQEMUGetsTheReconnectOptionOfItsVersion(t *testing.T) {
	for version, want := range map[string]string{"": ",reconnect=1 ", "9.1": ",reconnect=1 ", "9.2": ",reconnect-ms=100 ", "10.0.3": ",reconnect-ms=100 "} {
		if line, _, err := (QEMU{Version: version}).Options(Route{Via: Vhost, Socket: "/run/s"}); err != nil || !strings.Contains(line, want) || strings.Contains(line, "'") {
			t.Errorf("QEMU %s gets %s, %v", version, line, err)
		}
	}
}

func TestNameStaysTextInAShellAndInXML(t *testing.T) {
	r := Route{Via: NBD, Volume: `a,b='$(echo no)" <c>&`, Socket: "/run/n"}
	line, _, _ := QEMU{}.Options(r)
	if words, err := exec.Command("sh", "-c", `printf '%s\n' `+line).Output(); err != nil || !strings.Contains(string(words), `,export=a,,b='$(echo no)" <c>&,`) {
		t.Errorf("QEMU gets %s, %v", words, err)
	}
	var disk struct {
		Source struct {
			Name string `xml:"name,attr"`
		} `xml:"source"`
	}
	text, _, _ := Libvirt(r, "vdb")
	if err := xml.Unmarshal([]byte(text), &disk); err != nil || disk.Source.Name != r.Volume {
		t.Errorf("libvirt gets %s, %v", text, err)
	}
}

func TestNVMeHostGetsACommandForEachGatewayWithItsOwnSecret(t *testing.T) {
	const subsystem, host = "nqn.2026-12.io.curve:$db", "nqn.2026-12.io.curve:b"
	r := Route{Via: NVMe, Portals: []string{"192.0.2.1:4420", "[2001:db8::2]:4421"}}
	if err := r.chooseUnit([]*controlpb.Target{{
		Name: subsystem, Units: []*controlpb.Unit{{Number: 3, VolumeId: 1}}, Access: []*controlpb.Access{{Initiator: host, AllUnits: true}},
		Login: &controlpb.Login{Users: []string{"nqn.2026-12.io.curve:a", host}},
	}}, 1, ""); err != nil || r.User != host {
		t.Fatalf("got %+v, %v", r, err)
	}
	if _, _, err := NVMeCLI(r, ""); err == nil || !strings.Contains(err.Error(), "--credentials") {
		t.Errorf("without a secret: %v", err)
	}
	text, _, err := NVMeCLI(r, "my key")
	for _, want := range []string{"echo 'transport=tcp,traddr=192.0.2.1,trsvcid=4420,nqn=" + subsystem, "=2001:db8::2,trsvcid=4421", "keep_alive_tmo=1", `$(cat 'my key')"`} {
		if !strings.Contains(text, want) {
			t.Errorf("%q lacks %q: %v", text, want, err)
		}
	}
	r.User = ""
	text, _, err = NVMeCLI(r, "")
	if !strings.Contains(text, "-a 192.0.2.1 -s 4420 -n '"+subsystem+"' --ctrl-loss-tmo=-1 --reconnect-delay=1 --keep-alive-tmo=1") {
		t.Errorf("without a user: %q, %v", text, err)
	}
}
