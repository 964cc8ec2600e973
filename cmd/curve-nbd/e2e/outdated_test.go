package e2e

import (
	"bytes"
	"encoding/binary"
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestHostThatStaysThroughARollbackIsRefusedUntilItIsAdmitted, tier.Quick)

// The commands run at another gateway than the one that serves the host.
func TestHostThatStaysThroughARollbackIsRefusedUntilItIsAdmitted(t *testing.T) {
	t.Parallel()
	const accessDenied = nvmetest.Failure(0x4286)
	c, address := clusterUp(t), freeAddress(t)
	operator, target := c.serve(), c.serve("--nvme-listen", address)
	operator.addSubsystem("db", "1G")
	operator.must("volume", "snapshot", "create", "db@empty")
	io := attachNVMe(t, address)
	do := func(command nvmetest.Command, want error) {
		t.Helper()
		target.eventually("the namespace does not answer as it should", func() bool {
			_, err := io.Do(command)
			return errors.Is(err, want)
		})
	}
	data := bytes.Repeat([]byte("data"), 1024)
	do(nvmetest.Write(1, 0, data), nil)

	operator.must("lun", "rm", subsystemName, "db", "--force")
	operator.must("volume", "snapshot", "rollback", "db@empty", "--yes")
	operator.must("lun", "add", subsystemName, "db")
	do(nvmetest.Write(1, 0, data), accessDenied)

	target.awaitHealth("volume admit")
	command := regexp.MustCompile("`curve-nbd (volume admit [^`]*)`").FindStringSubmatch(target.cli("health", "-o", "json").stdout)
	operator.must(strings.Fields(command[1])...)
	do(nvmetest.Read(1, 0, data), nil)
	if !bytes.Equal(data, make([]byte, len(data))) {
		t.Error("the outdated write has landed")
	}
	target.awaitHealth("")
	wantPhysicalBlock(t, target, address, 4096)
}

var _ = tier.Add(TestDirectoryPromisesNVMeHostsOnlyWholeSectors, tier.Quick)

func TestDirectoryPromisesNVMeHostsOnlyWholeSectors(t *testing.T) {
	t.Parallel()
	address := freeAddress(t)
	g := serve(t, nil, "--data-dir", t.TempDir(), "--nvme-listen", address)
	g.addSubsystem("db", "1G")
	wantPhysicalBlock(t, g, address, 512)
}

// wantPhysicalBlock checks what Linux makes of a namespace with logical blocks of 512 bytes, and what `lun list` says.
func wantPhysicalBlock(t *testing.T, g *gateway, address string, want int) {
	t.Helper()
	const identify, featuresAt, atomicAt, granularityAt, optimalAt = 6, 24, 36, 64, 72
	c, err := nvmetest.Host{Address: address, Subsystem: subsystemName}.Attach(1)
	must(t, err)
	defer c.Close()
	page := make([]byte, 4096)
	_, err = c.Queues[0].Do(nvmetest.Command{Opcode: identify, Namespace: 1, Data: page})
	must(t, err)
	size := func(at int) int { return 512 * (1 + int(binary.LittleEndian.Uint16(page[at:]))) }
	physical := 512
	if page[featuresAt]&2 != 0 {
		physical = min(size(atomicAt), size(granularityAt))
	}
	listed := mustJSON[[]map[string]any](g, "lun", "list")[0]["physical_block_bytes"]
	if physical != want || listed != float64(want) || size(optimalAt) != 4096 {
		t.Errorf("the host gets physical blocks of %d bytes and optimal writes of %d, and the list says %v", physical, size(optimalAt), listed)
	}
}

var _ = tier.Add(TestClientThatDisconnectsFromASuccessorIsNotOutdated, tier.Quick)

func TestClientThatDisconnectsFromASuccessorIsNotOutdated(t *testing.T) {
	t.Parallel()
	flags := []string{"--data-dir", t.TempDir(), "--nbd-listen", "unix:" + socketDir(t) + "/nbd.sock"}
	g := serve(t, nil, flags...)
	g.must("volume", "create", "v", "1M")
	g.must("volume", "snapshot", "create", "v@empty")
	conn := g.open("v")
	must(t, conn.Write(t.Context(), []byte("data"), 0, 0))
	g = serveAt(t, g.control, nil, append(flags, "--replace")...)
	must(t, conn.Write(t.Context(), []byte("more"), 0, 0))
	conn.Close()
	g.eventually("the volume stays in use", func() bool { return g.cli("volume", "snapshot", "rollback", "v@empty", "--yes").code == 0 })
	g.wantBytes(g.open("v"), make([]byte, 4), 0)
}
