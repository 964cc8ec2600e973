//go:build !quick

package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/testkit/need"
)

// fakeSystemctl runs the ExecStart of the package's units, which are in $UNITS. `systemctl boot` starts the enabled ones.
const fakeSystemctl = `#!/bin/bash
verb=$1 unit=${!#}
pid=$(cat "/run/$unit.pid" 2>/dev/null)
runs() { [ -n "$pid" ] && kill -0 "$pid" 2>/dev/null; }
stop() { if runs; then kill "$pid"; while runs; do sleep 0.05; done; fi; }
start() {
	instance=${unit#*@}
	command=$(sed -n "s|%i|${instance%.service}|; s|^ExecStart=@bindir@/||p" "$UNITS/${unit/@*./@.}"*)
	: >"/run/$unit.log"
	setsid $command </dev/null >>"/run/$unit.log" 2>&1 &
	pid=$!
	echo $pid >"/run/$unit.pid"
	until grep -q '^listening' "/run/$unit.log"; do
		runs || { cat "/run/$unit.log"; exit 1; }
		sleep 0.05
	done
}
case $verb in
show)
	case $4 in
	LoadState) echo loaded ;;
	ActiveState) if runs; then echo active; else echo inactive; fi ;;
	MainPID) echo "$pid" ;;
	esac ;;
enable) [ "$unit" = curve-nbd-map.service ] || touch "/etc/enabled/$unit" ;;
disable) rm -f "/etc/enabled/$unit"; stop ;;
stop) stop ;;
restart | reload) stop; start ;;
boot) for unit in $(ls /etc/enabled); do start & done; wait ;;
*) echo "the test's systemctl cannot $*" >&2; exit 1 ;;
esac
`

// machineInit is process 1 of a machine, which ends with its standard input. It lets go of the disks that other tests
// have mounted, since they could not mount them afresh otherwise.
const machineInit = `cd "$0"
findmnt -rn -o TARGET | grep "^$2/" | while read -r point; do case $0/ in "$point"/*) ;; *) umount -l "$point" || true ;; esac; done
echo "$1" >/proc/sys/kernel/hostname
mount --bind srv /srv; mount --bind lib /var/lib; mount -t tmpfs none /run; mount --bind etc /etc
mkdir -p /run/systemd/system
ip link set lo up
echo ready
read -r _`

// rack is a cluster as the package makes it. Its machines are namespaces, on a network of their own.
type rack struct {
	t     *testing.T
	tools string
	// shared has the directories of all machines, since `cluster init` refuses a tmpfs, which TMPDIR may be.
	shared   *loopDisk
	lan      *namespaces
	machines []*rackMachine
	cables   int
}

// namespaces last while their first process does.
type namespaces struct {
	pid string
	end func()
}

func newNamespaces(t *testing.T, args ...string) *namespaces {
	cmd := exec.Command("unshare", args...)
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	cmd.Stderr = cmd.Stdout
	must(t, cmd.Start())
	n := &namespaces{itoa(cmd.Process.Pid), sync.OnceFunc(func() { in.Close(); _ = cmd.Wait() })}
	t.Cleanup(n.end)
	var said []string
	for lines := bufio.NewScanner(out); lines.Scan(); said = append(said, lines.Text()) {
		if lines.Text() == "ready" {
			return n
		}
	}
	need.Missing(t, "no namespaces: %q", said)
	return nil
}

// rackMachine has its own name, address, processes, /etc, /run, /srv and /var/lib. Its disk is /srv/d1.
type rackMachine struct {
	*rack
	*namespaces
	number           int
	name, dir, cable string
}

// install runs `cluster init` on n1, and `cluster join` on n2 and n3. With a disk, that is the /srv/d1 of n3.
// The operator looks at n2, so that n1 can fail, whose MDS leads.
func install(t *testing.T, disk *loopDisk) (*rack, onCall) {
	need.Tools(t, "unshare", "nsenter", "ip", "findmnt")
	in := &rack{t: t, tools: t.TempDir(), shared: newLoopDisk(t, 4*diskSize)}
	must(t, errors.Join(os.WriteFile(in.tools+"/systemctl", []byte(fakeSystemctl), 0o755), os.Symlink(program, in.tools+"/curve-nbd"),
		os.WriteFile(in.tools+"/sudo", []byte("#!/bin/sh\nexec \"$@\"\n"), 0o755), os.CopyFS(in.tools+"/units", os.DirFS(root+"/scripts/systemd"))))
	in.lan = newNamespaces(t, "--net", "sh", "-ec", "ip link add lan up type bridge; echo ready; read -r _")
	n1, n2, n3 := in.newMachine(), in.newMachine(), in.newMachine()
	if disk != nil {
		n3.typeIn("mount " + disk.device + " /srv/d1")
	}
	printed := strings.Split(strings.TrimSpace(n1.typeIn("sudo curve-nbd cluster init --disk /srv/d1")), "\n")
	join, token := printed[len(printed)-2], printed[len(printed)-1]
	if strings.Contains(join, token) {
		t.Errorf("the printed command has the token: %s", join)
	}
	n2.typeIn("echo " + token + " | " + join)
	n3.typeIn(join + " " + token)

	const page, prometheus = "127.0.0.1:9480", "127.0.0.1:9090"
	discoverWithPrometheus(t, page, prometheus, "nsenter", "--target", n2.pid, "--net")
	sockets := "unix:/proc/" + n2.pid + "/root/run/curve-nbd/"
	g := &gateway{t: t, control: sockets + "control.sock", addresses: map[string][]string{}}
	g.line("listening nbd " + sockets + "nbd.sock")
	g.line("listening http " + n2.tunnel(page))
	o := onCall{g, openPage(g), scraper{t, n2.tunnel(prometheus)}}
	o.awaitTargets(9) // each rackMachine has an MDS, a chunkserver and a gateway
	o.awaitGreen()
	return in, o
}

// newMachine boots a machine on which the package is installed.
func (in *rack) newMachine() *rackMachine {
	m := &rackMachine{rack: in, number: len(in.machines) + 1}
	m.name, in.machines = fmt.Sprint("n", m.number), append(in.machines, m)
	m.dir = filepath.Join(in.shared.dir, m.name)
	for _, dir := range []string{"etc/curve", "etc/enabled", "srv/d1", "lib"} {
		must(in.t, os.MkdirAll(filepath.Join(m.dir, dir), 0o755))
	}
	for name, text := range map[string]string{
		"passwd": "curve-nbd:x:0:0::/:/bin/false\n", "machine-id": fmt.Sprintf("%032d\n", m.number), "curve/curve-nbd.yaml": "data_dir: /var/lib/curve-nbd\n",
	} {
		must(in.t, os.WriteFile(filepath.Join(m.dir, "etc", name), []byte(text), 0o644))
	}
	m.boot()
	return m
}

func (m *rackMachine) boot() {
	m.namespaces = newNamespaces(m.t, "--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-ec", machineInit, m.dir, m.name, os.TempDir())
	logs := "/proc/" + m.pid + "/root/run/*.log"
	m.t.Cleanup(func() {
		files, _ := filepath.Glob(logs)
		for _, file := range files {
			if text, _ := os.ReadFile(file); m.t.Failed() {
				m.t.Logf("%s, %s:\n%s", m.name, filepath.Base(file), text[max(0, len(text)-3000):])
			}
		}
	})
	m.cables++
	m.cable = fmt.Sprint("cable", m.cables)
	m.atSwitch(fmt.Sprintf("link add %s master lan up type veth peer name eth0 address 02:00:00:00:00:%02x netns %s", m.cable, m.number, m.pid))
	m.typeIn(fmt.Sprintf("ip link set eth0 up && ip address add 192.0.2.%d/24 dev eth0 && systemctl boot", m.number))
}

// cutPower ends all processes of the machine, without a word to their peers.
func (m *rackMachine) cutPower() {
	m.atSwitch("link delete " + m.cable)
	m.end()
}

func (in *rack) atSwitch(words string) {
	in.t.Helper()
	if o := runTool(in.t, "nsenter", append([]string{"--target", in.lan.pid, "--net", "ip"}, strings.Fields(words)...)...); o.code != 0 {
		need.Missing(in.t, "no virtual network: ip %s: %s", words, o.stderr)
	}
}

// typeIn gives a line to a shell on the machine. It must succeed.
func (m *rackMachine) typeIn(line string) string {
	m.t.Helper()
	cmd := exec.Command("nsenter", "--target", m.pid, "--net", "--mount", "--uts", "--pid=/proc/"+m.pid+"/ns/pid_for_children", "sh", "-c", line)
	cmd.Env = []string{"PATH=" + m.tools + ":" + os.Getenv("PATH"), "UNITS=" + m.tools + "/units"}
	o := finish(m.t, cmd)
	if o.code != 0 {
		m.t.Fatalf("on %s, %s: exit code %d: %s%s", m.name, line, o.code, o.stdout, o.stderr)
	}
	return o.stdout
}

// tunnel returns a loopback address of the test that leads to one of the machine, as `ssh -L` would.
func (m *rackMachine) tunnel(to string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(m.t, err)
	m.t.Cleanup(func() { l.Close() })
	network, err := os.Open("/proc/" + m.pid + "/ns/net")
	must(m.t, err)
	go func() {
		defer network.Close()
		runtime.LockOSThread() // never unlocked, so the thread ends with this goroutine
		if err := unix.Setns(int(network.Fd()), unix.CLONE_NEWNET); err != nil {
			l.Close()
		}
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			far, err := net.Dial("tcp", to)
			if err != nil {
				near.Close()
				continue
			}
			go func() { _, _ = io.Copy(far, near); far.Close() }()
			go func() { _, _ = io.Copy(near, far); near.Close() }()
		}
	}()
	return l.Addr().String()
}
