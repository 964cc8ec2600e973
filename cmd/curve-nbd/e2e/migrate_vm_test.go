package e2e

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The guest of machine, in sectors of 512 bytes. It counts, and writes each number
// first to a sector of its own and then to counterSector, by BIOS. After an error it
// writes no more.
const (
	counterSector = 8
	firstNumber   = 64 // number n is in sector firstNumber+n
)

// countingBootSector is the guest, loaded at 0x7c00.
var countingBootSector = assembled(
	"6631c0",           //         xorl %eax, %eax
	"8ed8",             //         movw %ax, %ds
	"8ed0",             //         movw %ax, %ss
	"bc007c",           //         movw $0x7c00, %sp
	"66a30080",         //         movl %eax, 0x8000
	"66ff060080",       // next:   incl 0x8000
	"66a10080",         //         movl 0x8000, %eax
	"6683c040",         //         addl $firstNumber, %eax
	"e80b00",           //         call write
	"66b808000000",     //         movl $counterSector, %eax
	"e80200",           //         call write
	"ebe5",             //         jmp next
	"66a3427c",         // write:  movl %eax, sector
	"be3a7c",           //         movw $packet, %si
	"b443",             //         movb $0x43, %ah   # extended write
	"cd13",             //         int $0x13
	"7303",             //         jnc done
	"f4",               // stop:   hlt
	"ebfd",             //         jmp stop
	"c3",               // done:   ret
	"1000010000800000", // packet: 16 bytes long, 1 sector, from 0:0x8000
	"0000000000000000", // sector: .quad 0
)

func assembled(code ...string) []byte {
	b, err := hex.DecodeString(strings.Join(code, ""))
	if err != nil {
		panic(err)
	}
	sector := make([]byte, 512)
	copy(sector, b)
	sector[510], sector[511] = 0x55, 0xaa
	return sector
}

// machine is a QEMU, driven by its monitor.
type machine struct {
	t       *testing.T
	cmd     *exec.Cmd
	stderr  strings.Builder // to be read once it has exited
	exited  chan struct{}
	monitor net.Conn
	answers *json.Decoder
}

// startMachine starts a QEMU whose disk is the export of a gateway.
func startMachine(t *testing.T, g *gateway, export string, args ...string) *machine {
	t.Helper()
	return launchMachine(t, append(nbdDiskOptions(g, export), args...)...)
}

func nbdDiskOptions(g *gateway, export string) []string {
	_, socket, _ := strings.Cut(g.address("nbd"), ":")
	return []string{
		"-blockdev", fmt.Sprintf("driver=nbd,node-name=%[1]s,export=%[1]s,server.type=unix,server.path=%s", export, socket),
		"-device", "virtio-blk-pci,drive=" + export,
	}
}

// launchMachine starts a QEMU with the devices in args, and connects to its monitor.
func launchMachine(t *testing.T, args ...string) *machine {
	t.Helper()
	qmp := filepath.Join(socketDir(t), "qmp")
	m := &machine{t: t, exited: make(chan struct{})}
	m.cmd = exec.Command("qemu-system-x86_64", append([]string{
		"-accel", "tcg", "-m", "16", "-nodefaults", "-no-user-config", "-display", "none",
		"-qmp", "unix:" + qmp + ",server=on,wait=off",
	}, args...)...)
	m.cmd.Stderr = &m.stderr
	must(t, m.cmd.Start())
	go func() {
		defer close(m.exited)
		_ = m.cmd.Wait()
	}()
	t.Cleanup(m.kill)
	for end := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
		var err error
		if m.monitor, err = net.Dial("unix", qmp); err == nil {
			break
		}
		select {
		case <-m.exited:
			t.Fatalf("QEMU does not start: %s", m.stderr.String())
		default:
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { m.monitor.Close() })
	m.answers = json.NewDecoder(m.monitor)
	m.do("qmp_capabilities", nil)
	return m
}

func (m *machine) kill() {
	_ = m.cmd.Process.Kill()
	<-m.exited
}

// do runs a command of the monitor.
func (m *machine) do(command string, arguments map[string]any) { ask[any](m, command, arguments) }

// ask runs a command of the monitor and returns what it answers.
func ask[T any](m *machine, command string, arguments map[string]any) (answered T) {
	m.t.Helper()
	_ = m.monitor.SetDeadline(time.Now().Add(testTimeout))
	request := map[string]any{"execute": command}
	if arguments != nil {
		request["arguments"] = arguments
	}
	if err := json.NewEncoder(m.monitor).Encode(request); err != nil {
		m.t.Fatalf("%s: %v", command, err)
	}
	for {
		var answer struct {
			Return json.RawMessage
			Error  any
		}
		if err := m.answers.Decode(&answer); err != nil {
			m.t.Fatalf("%s: %v", command, err)
		}
		if answer.Error != nil {
			m.t.Fatalf("%s: %v", command, answer.Error)
		}
		if answer.Return == nil {
			continue // an event, or the greeting
		}
		if err := json.Unmarshal(answer.Return, &answered); err != nil {
			m.t.Fatalf("%s: %v in %s", command, err, answer.Return)
		}
		return answered
	}
}

// awaitStatus waits until a query answers with that status.
func (m *machine) awaitStatus(query, want string) {
	m.t.Helper()
	var got struct{ Status string }
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		got = ask[struct{ Status string }](m, query, nil)
		if got.Status == want {
			return
		}
	}
	m.t.Fatalf("%s says %q, want %s", query, got.Status, want)
}

// awaitFailedWrite waits until the guest was told that a write failed.
func (m *machine) awaitFailedWrite() {
	m.t.Helper()
	type disk struct {
		Stats struct {
			Failed int `json:"failed_wr_operations"`
		}
	}
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if disks := ask[[]disk](m, "query-blockstats", nil); len(disks) > 0 && disks[0].Stats.Failed > 0 {
			return
		}
	}
	m.t.Fatal("no write of the guest failed")
}

// migrateTo moves the guest to a machine that was started with -incoming.
func (m *machine) migrateTo(to *machine, uri string) {
	m.t.Helper()
	m.do("migrate", map[string]any{"uri": uri})
	m.awaitStatus("query-migrate", "completed")
	to.awaitStatus("query-status", "running")
}
