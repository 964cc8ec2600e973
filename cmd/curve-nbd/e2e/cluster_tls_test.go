package e2e

import (
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// machines are an MDS, three chunkservers and a gateway, each with a --tls-dir of its own.
type machines struct {
	t        *testing.T
	dir, mds string
	servers  map[string]*gateway
	args     map[string][]string
	tokens   map[string]string
}

var machineNames = []string{"mds", "cs1", "cs2", "cs3"}

// startMachines starts all with that --tls, on addresses that stay.
func startMachines(t *testing.T, mode string) *machines {
	t.Helper()
	m := &machines{t: t, dir: socketDir(t), mds: freeAddress(t), servers: map[string]*gateway{}, args: map[string][]string{}, tokens: map[string]string{}}
	for _, name := range machineNames {
		role, more := "chunkserver", []string{"--mds", m.mds, "--listen", freeAddress(t), "--peer-listen", freeAddress(t), "--zone", name, "--reserve", "64M"}
		if name == "mds" {
			role, more = "mds", []string{"--listen", m.mds, "--copysets", "3"}
		}
		m.args[name] = append([]string{role, "--data-dir", filepath.Join(m.dir, name)}, more...)
		m.start(name, mode)
	}
	m.awaitHealthy(mode)
	return m
}

func (m *machines) tlsDir(name string) string { return filepath.Join(m.dir, name+"-tls") }

// settings are those of a server. Its token stays in them, as in a unit file.
func (m *machines) settings(name, role, mode string) []string {
	if mode != "off" && role != "mds" && m.tokens[name] == "" {
		m.tokens[name] = strings.TrimSpace(m.cli("token", "create", "--role", role).stdout)
	}
	return []string{"CURVE_TLS=" + mode, "CURVE_TLS_DIR=" + m.tlsDir(name), "CURVE_TOKEN=" + m.tokens[name], "CURVE_LOG_LEVEL=debug"}
}

// cli runs a command on the machine of the MDS.
func (m *machines) cli(args ...string) outcome {
	return cli(m.t, []string{"CURVE_TLS_DIR=" + m.tlsDir("mds"), "CURVE_MDS=" + m.mds}, args...)
}

// start starts a server. Without TLS it is the program CURVE_TEST_OLD, if that is set.
func (m *machines) start(name, mode string) {
	m.t.Helper()
	role, cmd := m.args[name][0], exec.Command(program, m.args[name]...)
	if old := os.Getenv("CURVE_TEST_OLD"); old != "" && mode == "off" {
		cmd.Path = old
	}
	cmd.Env = append(cleanEnv(), m.settings(name, role, mode)...)
	m.servers[name] = start(m.t, cmd)
	m.servers[name].address(role)
}

func (m *machines) serve(mode string) *gateway {
	m.servers["gateway"] = serve(m.t, m.settings("gateway", "gateway", mode), "--mds", m.mds, "--nbd-listen", "tcp:127.0.0.1:0", "--owner", "the one")
	return m.servers["gateway"]
}

func (m *machines) awaitHealthy(mode string) {
	m.t.Helper()
	m.servers["mds"].eventually("the cluster is not healthy", func() bool { return m.cli("cluster", "status", "--tls", mode).code == 0 })
}

// restart restarts the servers one after the other.
func (m *machines) restart(mode string, load *faultLoad) {
	for _, name := range machineNames {
		load.meter.Mark(name + " restarts with --tls " + mode)
		m.servers[name].stop()
		m.start(name, mode)
		load.progress(100)
		m.awaitHealthy(mode)
	}
}

// endAndTell ends a load, and logs its longest gaps.
func (l *faultLoad) endAndTell() {
	for _, e := range l.meter.Events() {
		l.t.Logf("%s: longest gap %v, %d requests", e.Name, e.Stall, e.Completed)
	}
	l.end()
}

var _ = tier.Add(TestClusterChangesToTLS, tier.Faults)

func TestClusterChangesToTLS(t *testing.T) {
	parallelInShortForm(t)
	m, f := startMachines(t, "off"), &fleet{t: t}
	g := m.serve("off")
	if !strings.Contains(g.must("status"), "--tls off") || !strings.Contains(g.said(), "--tls off") {
		t.Error("status or the log does not say that nothing is encrypted")
	}
	log := f.newVolume(g, "pg")
	load := f.loadOn(g, "pg", log)
	m.restart("accept", load)
	load.endAndTell()
	g.eventually("cluster status does not name all that let strangers in", func() bool {
		return strings.Contains(m.cli("cluster", "status").stdout, "mds1, cs1, cs2, cs3: --tls off or accept")
	})
	g.stop()
	load = f.loadOn(m.serve("require"), "pg", log)
	m.restart("require", load)
	load.endAndTell()
	if said := m.cli("cluster", "status").stdout; strings.Contains(said, "--tls") {
		t.Errorf("all require TLS, but cluster status says:\n%s", said)
	}
}

var _ = tier.Add(TestAllCertificatesChangeUnderLoad, tier.Faults)

func TestAllCertificatesChangeUnderLoad(t *testing.T) {
	parallelInShortForm(t)
	m, f := startMachines(t, "require"), &fleet{t: t}
	g := m.serve("require")
	second := cli(t, []string{"CURVE_TLS_DIR=" + m.tlsDir("second")}, "chunkserver", "--mds", m.mds, "--data-dir", t.TempDir(), "--join", m.tokens["cs1"])
	if second.code == 0 || !strings.Contains(second.stderr, "used before") {
		t.Errorf("a token is used twice: exit code %d: %s", second.code, second.stderr)
	}
	log := f.newVolume(g, "pg")
	g.must("volume", "set", "pg", "--iops", inForm("200", "0")) // it mostly waits
	load := f.loadOn(g, "pg", log)
	load.meter.Mark("all certificates change")
	if o := m.cli("cert", "renew"); o.code != 0 {
		t.Fatal(o.stderr)
	}
	for _, s := range m.servers {
		s.awaitLog("authorities=2")
	}
	for m.cli("cert", "renew", "--forget").code == exitBusy {
		load.progress(200)
	}
	for name, s := range m.servers {
		s.awaitLog("authorities=1 revoked=1")
		m.checkNoSecretIn(name, s.said()+second.stderr)
	}
	m.restart("require", load) // new connections, with the grant from before
	load.endAndTell()
}

func (m *machines) checkNoSecretIn(name, said string) {
	keys, _ := filepath.Glob(filepath.Join(m.tlsDir("*"), "*-key.pem"))
	for _, file := range keys {
		key, err := os.ReadFile(file)
		if err != nil || strings.Contains(said, strings.Split(string(key), "\n")[1]) {
			m.t.Errorf("%s has logged %s (%v)", name, file, err)
		}
	}
	for of, token := range m.tokens {
		if strings.Contains(said, token[len(token)-16:]) {
			m.t.Errorf("%s has logged the token of %s", name, of)
		}
	}
}

var _ = tier.Add(TestClusterLetsInItsOwn, tier.Quick)

// Nobody without the right certificate gets a byte out of any port of a default cluster.
func TestClusterLetsInItsOwn(t *testing.T) {
	t.Parallel()
	mds, chunkservers, err := clusterUp(t, "--copysets", "1").Servers()
	must(t, err)
	client, gateway, chunkserver := showing(t, "client", "client"), showing(t, pki.Gateway, "server"), showing(t, pki.Chunkserver, "chunkserver")
	table := fmt.Sprintf("%-21s %-10s %-15s %-11s %s\n", "port", "plain", "no certificate", "wrong role", "right role")
	for _, s := range append(mds, chunkservers...) {
		for _, address := range portsOf(t, s.PID) {
			wrong := client
			if address == s.PeerAddress {
				wrong = gateway
			}
			got := [4]any{answerOf(t, address, nil), answerOf(t, address, &tls.Config{}), answerOf(t, address, wrong), answerOf(t, address, chunkserver)}
			want := [4]any{"closed", "refused", "refused", "answered"}
			if address == s.PeerAddress {
				want[3] = "closed" // by raft, which does not speak gRPC
			}
			if got != want {
				t.Errorf("%s at %s: %v, want %v", s.ID, address, got, want)
			}
			table += fmt.Sprintf("%-5s %s ", s.ID, address) + fmt.Sprintf("%-10s %-15s %-11s %s\n", got[:]...)
		}
	}
	t.Log("\n" + table)
}

// portsOf returns the TCP addresses at which a process listens.
func portsOf(t *testing.T, pid int) (addresses []string) {
	const listening = 10
	process, err := procfs.NewProc(pid)
	must(t, err)
	files, err := process.FileDescriptorTargets()
	must(t, err)
	// /proc/net shows the network of this program's main thread, which the tunnel of another test may have changed.
	all, err := procfs.NewFS(fmt.Sprint("/proc/", pid))
	must(t, err)
	// The kernel hands its table out in pages, and skips lines if sockets close between two of them. So this adds up
	// readings until one has brought nothing new.
	for known := -1; known < len(addresses); {
		known = len(addresses)
		for range 3 {
			//lint:ignore SA1019 netlink would be faster, but needs a module of the kernel
			sockets, err := all.NetTCP()
			must(t, err)
			for _, s := range sockets {
				address := fmt.Sprintf("127.0.0.1:%d", s.LocalPort)
				if s.St == listening && slices.Contains(files, fmt.Sprintf("socket:[%d]", s.Inode)) && !slices.Contains(addresses, address) {
					addresses = append(addresses, address)
				}
			}
		}
	}
	if len(addresses) == 0 {
		t.Fatalf("process %d listens nowhere", pid)
	}
	return addresses
}

// showing is a client with a new certificate, whose files have that prefix.
func showing(t *testing.T, role pki.Role, prefix string) *tls.Config {
	dir, args := t.TempDir(), []string{"cert", "client"}
	if role != pki.Client {
		args = []string{"cert", "server", "--role", string(role)}
	}
	o := cli(t, nil, append(args, "prober", "--to", dir)...)
	own, err := tls.LoadX509KeyPair(filepath.Join(dir, prefix+"-cert.pem"), filepath.Join(dir, prefix+"-key.pem"))
	if err != nil {
		t.Fatal(err, o.stderr)
	}
	return &tls.Config{Certificates: []tls.Certificate{own}}
}

// answerOf greets a server as gRPC does.
func answerOf(t *testing.T, address string, config *tls.Config) string {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	must(t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testTimeout))
	if config != nil {
		config.InsecureSkipVerify = true
		conn = tls.Client(conn, config)
	}
	if _, err = conn.Write([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00")); err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	switch {
	case err == nil:
		return "answered"
	case strings.Contains(err.Error(), "certificate"):
		return "refused"
	}
	return "closed"
}
