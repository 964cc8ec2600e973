package e2e

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestPortalIsReadyOnlyForAnInitiatorThatMayLogIn, tier.Quick)

func TestPortalIsReadyOnlyForAnInitiatorThatMayLogIn(t *testing.T) {
	t.Parallel()
	type portal struct {
		Address string
		Ready   bool
	}
	const host = "iqn.1993-08.org.debian:01:host1"
	address := freeAddress(t)
	g := serve(t, nil, "--data-dir", t.TempDir(), "--iscsi-listen", address)
	wantExit(t, g.cli("target", "portals", vm1, host), exitNotFound, "")
	g.must("target", "create", vm1)
	g.giveSecret(vm1, host)
	g.must("acl", "add", vm1, host)
	for initiator, ready := range map[string]bool{host: true, host + "2": false} {
		var got []portal
		must(t, json.Unmarshal([]byte(g.must("target", "portals", vm1, initiator, "-o", "json")), &got))
		if !slices.Equal(got, []portal{{address, ready}}) {
			t.Errorf("%s has %v", initiator, got)
		}
	}
	if strings.Contains(g.said(), "broke its login off") {
		t.Error("the gateway warns of a probe")
	}
}

func TestPortalOfAReadOnlyGatewayIsMarked(t *testing.T) {
	t.Parallel()
	type portal struct {
		Address  string
		ReadOnly bool `json:"read_only"`
	}
	c, writing, reading := clusterUp(t, "--copysets", "3"), freeAddress(t), freeAddress(t)
	g := c.serve("--owner", "writing", "--iscsi-listen", writing)
	c.serve("--owner", "reading", "--iscsi-listen", reading, "--read-only", "--forward-listen", "off")
	g.must("target", "create", vm1)
	var got []portal
	g.eventually("a gateway does not announce its portal", func() bool {
		must(t, json.Unmarshal([]byte(g.must("target", "portals", vm1, "iqn.1993-08.org.debian:01:host1", "-o", "json")), &got))
		return len(got) == 2
	})
	if !slices.Contains(got, portal{writing, false}) || !slices.Contains(got, portal{reading, true}) {
		t.Errorf("only %s is read-only, but the portals are %v", reading, got)
	}
}
