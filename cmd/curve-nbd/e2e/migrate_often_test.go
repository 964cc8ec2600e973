//go:build !quick

package e2e

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

var _ = tier.Add(TestGuestWithARarelyWrittenDiskMigratesTenTimes, tier.QEMU)

// TestGuestWithARarelyWrittenDiskMigratesTenTimes moves a guest among three gateways. It writes one disk all the time,
// and the other only during some migrations, so that this disk often has no owner when the next target attaches it.
func TestGuestWithARarelyWrittenDiskMigratesTenTimes(t *testing.T) {
	tier.Only(t, tier.QEMU)
	need.Tools(t, "qemu-system-x86_64")
	t.Run("vhost-user", func(t *testing.T) { migrateTenTimes(t, vhostDiskOptions) })
	t.Run("NBD", func(t *testing.T) { migrateTenTimes(t, nbdDiskOptions) })
}

func migrateTenTimes(t *testing.T, options diskOptions) {
	t.Parallel()
	servers := clusterUp(t, "--copysets", "3")
	a, b, c := servers.serve("--owner", "host-a"), servers.serve("--owner", "host-b"), servers.serve("--owner", "host-c")
	for _, name := range []string{"busy", "rare"} {
		a.must("volume", "create", name, "--size", "1G", "--block-size", "512")
	}
	boot := a.open("busy")
	must(t, boot.Write(t.Context(), twoDiskBootSector, 0, 0))
	boot.Close()

	host, source := a, startTwoDiskGuest(t, a, options)
	source.order(writeRareDisk, "before the first migration")
	rareWrites := uint32(1)
	for i, step := range []struct {
		to    *gateway
		write bool
	}{{b, false}, {a, true}, {c, true}, {b, false}, {a, false}, {c, true}, {a, false}, {b, true}, {c, true}, {b, false}} {
		uri := "unix:" + filepath.Join(socketDir(t), "migration")
		target := startTwoDiskGuest(t, step.to, options, "-incoming", uri)
		source.do("migrate-set-parameters", map[string]any{"max-bandwidth": 1000})
		source.do("migrate", map[string]any{"uri": uri})
		source.awaitStatus("query-migrate", "active")
		if step.write {
			source.order(writeRareDisk, fmt.Sprint("during migration ", i+1))
			rareWrites++
		}
		source.do("migrate-set-parameters", map[string]any{"max-bandwidth": 1 << 30})
		source.awaitStatus("query-migrate", "completed")
		target.awaitStatus("query-status", "running")
		source.kill()
		for range 3 {
			target.order(justAnswer, fmt.Sprint("after migration ", i+1))
		}
		host.eventually("the gateway that the guest has left keeps its disk", func() bool {
			return !strings.Contains(host.must("status", "-o", "json"), `"rare"`)
		})
		host, source = step.to, target
	}
	source.order(writeRareDisk, "after the last migration")
	rareWrites++
	source.kill()

	guestDisk{t, a.open("busy")}.wantAllNumbers()
	rare := guestDisk{t, a.open("rare")}
	rare.wantAllNumbers()
	if got := rare.number(counterSector); got != rareWrites {
		t.Errorf("the rarely written disk has %d numbers, want %d", got, rareWrites)
	}
}

// diskOptions returns the options that give QEMU a volume of a gateway as a disk.
type diskOptions func(g *gateway, volume string) []string

func vhostDiskOptions(g *gateway, volume string) []string {
	return []string{
		"-chardev", fmt.Sprintf("socket,id=%s,path=%s", volume, g.addVhost(volume)),
		"-device", "vhost-user-blk-pci,chardev=" + volume,
	}
}

// twoDiskGuest is a machine that runs twoDiskBootSector on the volumes "busy" and "rare".
type twoDiskGuest struct {
	*machine
	serial net.Conn
}

// These are the orders that the guest takes on its serial port.
const (
	writeRareDisk = 'w'
	justAnswer    = 'a'
)

func startTwoDiskGuest(t *testing.T, g *gateway, options diskOptions, args ...string) twoDiskGuest {
	t.Helper()
	socket := filepath.Join(socketDir(t), "serial")
	args = append(args, "-serial", "unix:"+socket+",server=on,wait=off",
		"-object", "memory-backend-memfd,id=memory,size=16M,share=on", "-machine", "memory-backend=memory")
	m := launchMachine(t, slices.Concat(args, options(g, "busy"), options(g, "rare"))...)
	serial, err := net.Dial("unix", socket)
	must(t, err)
	t.Cleanup(func() { serial.Close() })
	return twoDiskGuest{m, serial}
}

// order waits until the guest has carried out an order. Between two orders, it verifies both disks.
func (g twoDiskGuest) order(order byte, when string) {
	g.t.Helper()
	must(g.t, g.serial.SetDeadline(time.Now().Add(testTimeout)))
	b := []byte{order}
	_, err := g.serial.Write(b)
	must(g.t, err)
	switch _, err := g.serial.Read(b); {
	case err != nil:
		g.t.Fatalf("%s, the guest does not answer: %v", when, err)
	case b[0] == '?':
		g.t.Fatalf("%s, the guest has read other data than it wrote", when)
	case b[0] != '.':
		g.t.Fatalf("%s, the guest got an IO error", when)
	}
}

// twoDiskBootSector counts on the BIOS drives 0x80 and 0x81 as countingBootSector does, but on the second only by order.
// It keeps their counters at 0x8000 and 0x8100, and compares them with the disks in every round. It answers an order
// with a dot. After an IO error it says '!', after wrong data '?', and then it halts.
var twoDiskBootSector = assembled(
	"6631c0",           //         xorl %eax, %eax
	"89c3",             //         movw %ax, %bx
	"8ed8",             //         movw %ax, %ds
	"8ed0",             //         movw %ax, %ss
	"bc007c",           //         movw $0x7c00, %sp
	"66a30080",         //         movl %eax, 0x8000
	"66a30081",         //         movl %eax, 0x8100
	"b280",             // next:   movb $0x80, %dl
	"e82300",           //         call check
	"e83500",           //         call count
	"b281",             //         movb $0x81, %dl
	"e81b00",           //         call check
	"bafd03",           //         movw $0x3fd, %dx   # line status of the serial port
	"ec",               //         inb %dx, %al
	"a801",             //         testb $1, %al
	"74eb",             //         jz next
	"b2f8",             //         movb $0xf8, %dl
	"ec",               //         inb %dx, %al
	"3c77",             //         cmpb $'w', %al
	"7505",             //         jne answer
	"b281",             //         movb $0x81, %dl
	"e81c00",           //         call count
	"b02e",             // answer: movb $'.', %al
	"e84c00",           //         call say
	"ebd8",             //         jmp next
	"b98442",           // check:  movw $0x4284, %cx   # extended read, to 0x8400
	"e82200",           //         call last
	"88d7",             //         movb %dl, %bh
	"668b07",           //         movl (%bx), %eax
	"6639060084",       //         cmpl %eax, 0x8400
	"b03f",             //         movb $'?', %al
	"7530",             //         jne stop
	"c3",               //         ret
	"88d7",             // count:  movb %dl, %bh
	"66ff07",           //         incl (%bx)
	"668b07",           //         movl (%bx), %eax
	"6683c040",         //         addl $firstNumber, %eax
	"b543",             //         movb $0x43, %ch   # extended write
	"88d1",             //         movb %dl, %cl
	"e80600",           //         call io
	"66b808000000",     // last:   movl $counterSector, %eax
	"66a3937c",         // io:     movl %eax, sector
	"880e907c",         //         movb %cl, packet+5
	"be8b7c",           //         movw $packet, %si
	"88ec",             //         movb %ch, %ah
	"b000",             //         movb $0, %al
	"cd13",             //         int $0x13
	"b021",             //         movb $'!', %al
	"7201",             //         jc stop
	"c3",               //         ret
	"e80300",           // stop:   call say
	"f4",               // halt:   hlt
	"ebfd",             //         jmp halt
	"baf803",           // say:    movw $0x3f8, %dx
	"ee",               //         outb %al, %dx
	"c3",               //         ret
	"1000010000000000", // packet: .quad 0x10010   # 16 bytes long, 1 sector
	"0000000000000000", // sector: .quad 0
)
