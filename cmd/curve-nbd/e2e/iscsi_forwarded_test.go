//go:build !quick

package e2e

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/iscsitest"
	"github.com/opencurve/curve-nbd/scripts/testcu"
	"github.com/opencurve/curve-nbd/testkit/need"
)

// libiscsi's multipath tests run across two gateways, and then all its tests through one that forwards.
func TestISCSIConformanceThroughAGatewayThatForwards(t *testing.T) {
	need.Tools(t, testcu.Program)
	t.Parallel()
	c := clusterUp(t)
	var gateways [3]*gateway
	var urls [3]string
	for i := range gateways {
		gateways[i] = c.serve("--iscsi-listen", "127.0.0.1:0", "--owner", "gateway"+itoa(i))
		urls[i] = "iscsi://" + strings.TrimPrefix(gateways[i].address("iscsi"), "tcp:") + "/" + vm1 + "/0"
	}
	owner := gateways[0]
	owner.must("volume", "create", "disk", "--size", "256M", "--block-size", "512")
	owner.must("target", "create", vm1)
	owner.must("lun", "add", vm1, "disk", "--removable", "--physical-block", "512")
	owner.must("acl", "add", vm1, "any")
	// The unit stays at the owner, because that has a session and the others are drained.
	idle := owner.login(t, host1)
	idle.mustRead()
	go idle.answerPings()
	for _, g := range gateways[1:] {
		g.awaitLog(`msg="linked to another gateway" gateway=gateway0`)
		g.must("gateway", "drain")
	}
	before := mustJSON[api.Volume](owner, "volume", "info", "disk")

	for _, pair := range [][2]int{{0, 1}, {1, 0}, {1, 2}} {
		// In libiscsi 1.19, MultipathIO.CompareAndWrite expects zeros in one block more than it clears.
		cleaner := owner.login(t, host2)
		cleaner.do(write10(256*512), make([]byte, 512), 0)
		cleaner.nc.Close()
		results, said, err := testcu.Run{Test: "MultipathIO", URL: urls[pair[0]], Second: urls[pair[1]], Limit: testTimeout}.Do(t.Context())
		must(t, err)
		for _, r := range results {
			if r.Outcome != testcu.Passed {
				t.Errorf("through the gateways %d: %s %s: %s\n%s", pair, r.Outcome, r.Name, r.Reason, r.Output(said))
			}
		}
	}
	(&unit{t: t, g: gateways[1], url: urls[1]}).conforms()

	if after := mustJSON[api.Volume](owner, "volume", "info", "disk"); before.Owner != "gateway0" || takeovers(gateways[1:]...) > 0 || after.Epoch != before.Epoch {
		t.Errorf("not all commands were forwarded: %q had the volume in epoch %d, and %q has it in epoch %d", before.Owner, before.Epoch, after.Owner, after.Epoch)
	}
}

// answerPings keeps an idle session alive until its connection ends.
func (i *initiator) answerPings() {
	_ = i.nc.SetReadDeadline(time.Time{})
	for {
		var b iscsi.BHS
		if _, err := io.ReadFull(i.r, b[:]); err != nil {
			return
		}
		_, _ = i.r.Discard(iscsi.Padded(b.DataLength()))
		if ping := new(iscsi.NopIn); b.Opcode() == iscsi.OpNopIn && iscsitest.Decode(ping, &b) == nil && ping.TargetTransferTag != iscsi.ReservedTag {
			pong := iscsi.NopOut{Immediate: true, InitiatorTaskTag: iscsi.ReservedTag, TargetTransferTag: ping.TargetTransferTag, CmdSN: i.cmdSN, ExpStatSN: i.expSN}
			iscsitest.Encode(&pong, &b)
			_, _ = i.nc.Write(b[:]) // the next read fails too
		}
	}
}
