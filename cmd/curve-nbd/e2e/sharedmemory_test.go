package e2e

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

var _ = tier.Add(TestChunkserverSeesTheReadsOfItsChunksAndNoWrites, tier.Quick)

// sharedMemory returns what the chunkservers of its machine can see of a gateway's memory.
func (g *gateway) sharedMemory() (content []byte) {
	g.t.Helper()
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", g.cmd.Process.Pid))
	must(g.t, err)
	for _, file := range files {
		if name, _ := os.Readlink(file); strings.HasPrefix(name, "/memfd:buffers") {
			content, err = os.ReadFile(file)
			must(g.t, err)
		}
	}
	return content
}

func TestChunkserverSeesTheReadsOfItsChunksAndNoWrites(t *testing.T) {
	t.Parallel()
	const size = 64 << 10
	nvmeAddress := freeAddress(t)
	g := clusterUp(t, "--chunkservers", "1", "--copysets", "1").serve("--nvme-listen", nvmeAddress, "--iscsi-listen", "127.0.0.1:0")
	g.addSubsystem("nvme", "1G")
	for _, name := range []string{"nbd", "iscsi", "vhost"} {
		g.must("volume", "create", name, "1G")
	}
	g.must("target", "create", vm1)
	g.must("lun", "add", vm1, "iscsi")
	g.must("acl", "add", vm1, "any")
	conn, host, initiator, vm := g.open("nbd"), attachNVMe(t, nvmeAddress), g.login(t, "iqn.2026-11.io.curve:host"), connectGuest(t, g.addVhost("vhost"))

	// Each function reads or writes data at the offset 0.
	for protocol, move := range map[string]func(data []byte, write bool) error{
		"NBD": func(data []byte, write bool) error {
			if write {
				return conn.Write(t.Context(), data, 0, 0)
			}
			return conn.Read(t.Context(), data, 0, 0)
		},
		"NVMe": func(data []byte, write bool) error {
			command := nvmetest.Read(1, 0, data)
			if write {
				command = nvmetest.Write(1, 0, data)
			}
			_, err := host.Do(command)
			return err
		},
		"iSCSI": func(data []byte, write bool) error {
			cdb, out, room := read10(0), []byte(nil), size
			if write {
				cdb, out, room = write10(0), data, 0
			}
			binary.BigEndian.PutUint16(cdb[7:], size/512)
			copy(data, initiator.do(cdb, out, room).data)
			return nil
		},
		"vhost": func(data []byte, write bool) error {
			request := vhosttest.Request{Data: []vhosttest.Span{{Address: vm.DataAt, Len: size}}}
			if write {
				request.Type = 1
			}
			copy(vm.Memory[vm.DataAt:], data)
			_, err := vm.Queues[0].Do(request)
			copy(data, vm.Memory[vm.DataAt:])
			return err
		},
	} {
		data, got := make([]byte, size), make([]byte, size)
		rand.Read(data)
		must(t, move(data, true))
		if bytes.Contains(g.sharedMemory(), data[:64]) {
			t.Errorf("%s: the payload of a write is in shared memory", protocol)
		}
		g.eventually(protocol+": reads do not go through shared memory", func() bool {
			must(t, move(got, false))
			return bytes.Contains(g.sharedMemory(), data[:64])
		})
		if !bytes.Equal(got, data) {
			t.Errorf("%s: the read is wrong", protocol)
		}
	}
}
