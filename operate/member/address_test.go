package member

import (
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// addresses reads lines of an address, its device, and some of the words dhcp, temporary, bridge and default.
func addresses(lines ...string) (all []ownAddress) {
	for _, line := range lines {
		f, has := strings.Fields(line), func(word string) bool { return strings.Contains(line, word) }
		all = append(all, ownAddress{
			Prefix: netip.MustParsePrefix(f[0]), device: f[1], lasts: !has("dhcp") && !has("temporary"), temporary: has("temporary"), onCard: !has("bridge"), isDefault: has("default"),
		})
	}
	return all
}

func TestTheAddressThatIsChosenLasts(t *testing.T) {
	vagrant := addresses("10.0.2.15/24 eth0 dhcp default", "192.168.56.4/24 eth1", "172.17.0.1/16 docker0 bridge")
	v6 := addresses("2001:db8::a1b2/64 eth0 temporary default", "2001:db8::5054/64 eth0 dhcp default")
	for name, c := range map[string]struct {
		all          []ownAddress
		source, want string
	}{
		"behind NAT":                       {vagrant, "", "192.168.56.4"},
		"on the route to the cluster":      {vagrant, "10.0.2.15", "10.0.2.15"},
		"DHCP beside containers":           {addresses("10.0.0.5/24 eth0 dhcp default", "172.17.0.1/16 docker0 bridge"), "", "10.0.0.5"},
		"a fixed one beside DHCP":          {addresses("10.0.0.99/24 eth0 dhcp default", "10.0.0.5/24 eth0 default"), "10.0.0.99", "10.0.0.5"},
		"privacy addresses":                {v6, "2001:db8::a1b2", "2001:db8::5054"},
		"privacy addresses, a new cluster": {v6, "", "2001:db8::5054"},
		"both families":                    {addresses("2001:db8::1/64 eth0 default", "10.0.0.5/24 eth0 default"), "", "10.0.0.5"},
		"several without a default route":  {addresses("10.0.0.5/24 eth0", "10.1.0.5/24 eth1"), "", ""},
		"none":                             {nil, "127.0.0.1", ""},
	} {
		if got, err := chooseAddress(c.all, c.source); got != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%s: %q, %v, want %q", name, got, err, c.want)
		}
	}
	for _, a := range ownAddresses() {
		if !endpoint.IsOwn(a.Addr().AsSlice()) {
			t.Errorf("the kernel's answer was read as %+v", a)
		}
	}
}

func TestAllMachinesFollowAMoveWithOneCommandEach(t *testing.T) {
	s, boxes := newCluster(t, 3)
	to := func(b *box) string { return s.subnet + "1" + strings.TrimPrefix(b.request.Address, s.subnet) }
	for _, b := range boxes {
		text, err := os.ReadFile(b.path(gatewayFile))
		must(t, err)
		b.write(gatewayFile, string(text)+"nbd_listen:\n  - unix:/run/n.sock\n  - tcp:"+b.request.Address+":10809\n# the end\n")
		must(t, b.run(b.Readdress(t.Context(), to(b), []string{to(boxes[0]), to(boxes[1]) + ":6700", to(boxes[2])})))
	}
	for _, b := range boxes {
		picture := b.picture()
		for _, old := range boxes {
			if strings.Contains(picture, old.request.Address+":") || strings.Contains(picture, "address: "+old.request.Address+"\n") {
				t.Errorf("%s is left in\n%s", old.request.Address, picture)
			}
		}
		if !strings.Contains(picture, "tcp:"+to(b)+":10809") || !strings.Contains(picture, "# the end") || !strings.Contains(picture, "machine: "+b.request.Machine+"\n") {
			t.Errorf("the operator's settings have suffered:\n%s", picture)
		}
		must(t, b.run(b.Readdress(t.Context(), "", nil)))
		b.wantPicture("after a repetition", picture)
	}
}

func TestAMoveToIPv6LeavesFilesThatCanBeRead(t *testing.T) {
	file, err := parseGatewaySettings("f", "listen: 10.0.0.1:6700\nhttp_listen: 10.0.0.11:9480\ntls_names: [10.0.0.1, a.example]\n")
	must(t, err)
	text, err := file.with(file.movedValues("10.0.0.1", "fd00::1"))
	must(t, err)
	if file, err = parseGatewaySettings("f", text); err != nil || file.get("listen") != "[fd00::1]:6700" || file.get("http_listen") != "10.0.0.11:9480" || file.get("tls_names") != "fd00::1,a.example" {
		t.Errorf("%s%v", text, err)
	}
}
