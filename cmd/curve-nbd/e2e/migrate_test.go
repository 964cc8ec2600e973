//go:build !quick

package e2e

import (
	"context"
	"encoding/binary"
	"path/filepath"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestVirtualMachineMovesBetweenHosts, tier.QEMU)

// TestVirtualMachineMovesBetweenHosts moves a guest that writes all the time between
// two QEMUs, each with a gateway of its own: not quite, there, and back. In the end
// somebody writes at the other end by mistake.
func TestVirtualMachineMovesBetweenHosts(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-system-x86_64")
	c := clusterUp(t)
	a, b := c.serve("--owner", "host-a"), c.serve("--owner", "host-b")
	a.must("volume", "create", "vm", "--size", "64M", "--block-size", "512")
	disk := guestDisk{t, a.open("vm")}
	must(t, disk.conn.Write(t.Context(), countingBootSector, 0, 0))
	disk.conn.Close()
	uri := "unix:" + filepath.Join(socketDir(t), "migration")

	source := startMachine(t, a, "vm")
	disk = guestDisk{t, b.open("vm")} // in standby, as a target is
	disk.awaitProgress()

	target := startMachine(t, b, "vm", "-incoming", uri)
	source.do("migrate-set-parameters", map[string]any{"max-bandwidth": 1000})
	source.do("migrate", map[string]any{"uri": uri})
	source.awaitStatus("query-migrate", "active")
	source.do("migrate_cancel", nil)
	source.awaitStatus("query-migrate", "cancelled")
	target.kill()
	disk.awaitProgress()

	target = startMachine(t, b, "vm", "-incoming", uri)
	source.do("migrate-set-parameters", map[string]any{"max-bandwidth": 1 << 30})
	source.migrateTo(target, uri)
	disk.awaitProgress()
	b.awaitLog("the volume is here now")
	source.kill()

	back := startMachine(t, a, "vm", "-incoming", uri)
	target.migrateTo(back, uri)
	disk.conn.Close()
	target.kill()
	disk = guestDisk{t, a.open("vm")}
	disk.awaitProgress()

	disk.wantAllNumbers()

	// Somebody writes at host b, by mistake: the guest must not go on writing too.
	stranger := b.open("vm")
	must(t, stranger.Write(t.Context(), make([]byte, 512), 0, 0))
	back.awaitFailedWrite()
	a.awaitLog("another gateway has taken the volume over")
	guestDisk{t, stranger}.wantAllNumbers()
}

// guestDisk is the disk of a guest that counts, as one more client sees it.
type guestDisk struct {
	t    *testing.T
	conn *client.Conn
}

func (d guestDisk) number(sector uint64) uint32 {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), testTimeout)
	defer cancel()
	b := make([]byte, 512)
	must(d.t, d.conn.Read(ctx, b, sector*512, 0))
	return binary.LittleEndian.Uint32(b)
}

// awaitProgress waits until the guest has written some more.
func (d guestDisk) awaitProgress() {
	d.t.Helper()
	begun := d.number(counterSector)
	for end := time.Now().Add(testTimeout); d.number(counterSector) < begun+10; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			d.t.Fatalf("the guest does not get on: it was at %d and is at %d", begun, d.number(counterSector))
		}
	}
}

// wantAllNumbers says that nothing is missing that the guest has written.
func (d guestDisk) wantAllNumbers() {
	d.t.Helper()
	last := d.number(counterSector)
	for n := uint32(1); n <= last; n++ {
		if got := d.number(firstNumber + uint64(n)); got != n {
			d.t.Fatalf("sector of number %d of %d holds %d", n, last, got)
		}
	}
	d.t.Logf("the guest wrote %d numbers", last)
}
