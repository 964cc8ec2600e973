//go:build !quick

package e2e

import (
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestBusyMachineAndDyingServersCauseNoGatewayFailover, tier.Faults)

// With CURVE_FAULTS_SCALE=12, it takes an hour.
func TestBusyMachineAndDyingServersCauseNoGatewayFailover(t *testing.T) {
	tier.Only(t, tier.Faults) // it keeps all processors busy
	h, c := bootLinuxHost(t), clusterUp(t, "--mds", "3", "--copysets", "3")
	c.awaitHealthy()
	var gateways [2]*gateway
	for i := range gateways {
		address := freeAddress(t)
		gateways[i] = c.serve("--nvme-listen", address)
		if i == 0 {
			gateways[i].addSubsystem("db", "128M")
		}
		h.must("nvme connect %s -n %s --keep-alive-tmo=1", nvmeFlags(address), subsystemName)
	}
	h.until("test -b /dev/nvme0n1")
	h.must("mkfs.ext4 -q /dev/nvme0n1 && mount /dev/nvme0n1 /mnt")
	for range runtime.NumCPU() {
		start(t, exec.Command("sh", "-c", "while :; do :; done"))
	}
	h.startLoad()
	kills, before := 0, takeovers(gateways[:]...)
	for end := time.Now().Add(scaled(0, 5*time.Minute)); time.Now().Before(end); kills++ {
		status := c.awaitHealthy()
		victim := status.mostLeading()
		for _, m := range status.MDS {
			if m.Leader && kills%2 == 0 {
				victim = m.ID
			}
		}
		c.kill(victim)
		time.Sleep(10 * time.Second)
		c.must("cluster", "start", victim)
		h.progress()
		if takeovers(gateways[:]...) > before {
			t.Fatalf("the other gateway has taken over after %d kills", kills+1)
		}
	}
	t.Logf("%d kills, %d reconnects; the longest IO took %v", kills, strings.Count(gateways[0].said(), "NVMe host connected")-1, h.endLoad())
	h.checkFileSystem("/dev/nvme0n1")
}
