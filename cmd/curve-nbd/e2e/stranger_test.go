package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

const (
	// The servers have the first address, in a network namespace of the test. The other host has the second.
	serverIP, otherHostIP = "192.0.2.1", "192.0.2.2"
	// publicSuffix ends the names of the targets that have the entry "any".
	publicSuffix = "-public"
)

// listeners has a row for each socket on which a server listens. The address is a pattern for what ss shows.
var listeners = []struct {
	name, address string
	try           func(s stranger, address string)
}{
	{"NBD on loopback", `127.0.0.1:10809`, stranger.tryNBD},
	{"NBD on the network", `:10810`, stranger.tryNBD},
	{"iSCSI", `:3260`, stranger.tryISCSI},
	{"NVMe", `:4420`, stranger.tryNVMe},
	{"forwarding", `:6690`, stranger.tryWithoutCertificate},
	{"MDS", `:6700`, stranger.tryCalls},
	{"chunkserver", `:6710`, stranger.tryWithoutCertificate},
	{"chunkserver for its machine", `@curve-nbd/\w+`, stranger.tryWithoutTicket},
	{"raft", `:6711`, stranger.tryWithoutCertificate},
	{"MDS of cluster up", `127.0.0.1:7700`, stranger.tryCalls},
	{"chunkservers of cluster up", `127.0.0.1:77[123][01]`, stranger.tryWithoutCertificate},
	{"metrics and page", `:948[012]`, stranger.tryHTTP},
	{"API", `:9479`, stranger.tryAPI},
	{"NBD socket", `/nbd\.sock`, stranger.trySocket},
	{"control", `/control\.sock`, stranger.trySocket},
	{"data of commands", `/control\.sock\.nbd`, stranger.trySocket},
	{"handover", `/control\.sock\.replace`, stranger.trySocket},
	{"vhost-user", `\.vhost/db\.sock`, stranger.trySocket},
	{"profiles", `/debug-948[012]\.sock`, stranger.trySocket},
	{"CSI", `/csi\.sock`, stranger.trySocket},
}

var _ = tier.Add(TestStrangersGetNothingFromAnyListener, tier.Quick)

func TestStrangersGetNothingFromAnyListener(t *testing.T) {
	t.Parallel()
	need.QEMUWithISCSI(t)
	strangers := enterNetworkWithStrangers(t)
	g := startAllListeners(t)
	state := func() string {
		return g.must("volume", "export", "db", "-") + g.must("volume", "export", "nvme", "-") + g.must("volume", "allowed") +
			g.must("lun", "list") + g.must("acl", "list", vm1) + g.must("vhost", "list")
	}
	before := state()

	untried := map[string]bool{}
	for _, row := range listeners {
		untried[row.name] = true
	}
	for line := range strings.Lines(runTool(t, "ss", "--no-header", "--listening", "--numeric", "--tcp", "--udp", "--unix").stdout) {
		address := strings.Fields(line)[4]
		hasRow := strings.Contains(address, "@curve-nbd-test-ports") // the test's own reservation of ports
		for _, row := range listeners {
			if !regexp.MustCompile(row.address + "$").MatchString(address) {
				continue
			}
			hasRow = true
			delete(untried, row.name)
			for _, s := range strangers {
				s.what = fmt.Sprintf("%s at %s (%s)", s.what, row.name, address)
				reached := regexp.MustCompile(`^(\*|0\.0\.0\.0|\[::]):`).ReplaceAllString(address, s.serverIP+":")
				if s.serverIP != serverIP || strings.HasPrefix(reached, serverIP) { // the other host has no way to the rest
					row.try(s, reached)
				}
			}
		}
		if !hasRow {
			t.Errorf("a server listens on %s: give that a row in listeners", address)
		}
	}
	if len(untried) > 0 {
		t.Errorf("nothing listens for the rows %v", untried)
	}
	if state() != before {
		t.Error("a stranger has changed something")
	}
}

// startAllListeners starts each kind of server with all that it can listen on. Neither their umask nor their directory
// protects a socket. It returns the gateway.
func startAllListeners(t *testing.T) *gateway {
	dir := socketDir(t)
	must(t, os.Chmod(dir, 0o755))
	control, mds := "unix:"+dir+"/control.sock", serverIP+":6700"
	servers := map[string]*gateway{}
	for _, line := range []string{
		"mds --data-dir DIR/mds --listen " + mds + " --http-listen :9481 --replicas 1 --min-servers 1 --copysets 1",
		"chunkserver --data-dir DIR/cs --mds " + mds + " --listen " + serverIP + ":6710 --peer-listen " + serverIP + ":6711 --http-listen :9482",
		"serve --control " + control + " --mds " + mds + " --nbd-listen tcp:127.0.0.1:10809,tcp:0.0.0.0:10810,unix:DIR/nbd.sock " +
			"--iscsi-listen 0.0.0.0:3260 --nvme-listen 0.0.0.0:4420 --forward-listen " + serverIP + ":6690 --http-listen :9480 --api-listen :9479",
		"csi --control " + control + " --endpoint unix:DIR/csi.sock",
	} {
		args := strings.Fields(strings.ReplaceAll(line, "DIR", dir))
		servers[args[0]] = launchProgram(t, "sh", []string{"XDG_RUNTIME_DIR=" + dir}, append([]string{"-c", `umask 0; exec "$0" "$@"`, program}, args...)...)
		servers[args[0]].awaitLog("listening ")
	}
	for _, flag := range surfaceLines(t, `flag (\S+) (--\S*listen) `) {
		if s := servers[flag[1]]; s == nil || !slices.Contains(s.cmd.Args, flag[2]) {
			t.Errorf("%s %s is not tried: start it here", flag[1], flag[2])
		}
	}
	clusterUp(t, "--base-port", "7700")

	g := servers["serve"]
	g.control = control
	g.waitReady()
	for volume, target := range map[string]string{"db": vm1, "nvme": subsystemName, "public": vm1 + publicSuffix, "public-nvme": subsystemName + publicSuffix} {
		g.mustAll("volume create "+volume+" --size 1M", "target create "+target, "lun add "+target+" "+volume)
	}
	g.mustAll("acl add "+vm1+publicSuffix+" any", "acl add "+subsystemName+publicSuffix+" any", "vhost add db")
	for target, name := range map[string]string{vm1: host1, subsystemName: nvmetest.DefaultName} {
		wantExit(t, g.cli("acl", "add", target, name), exitUsage, "")
		g.giveSecret(target, name)
		g.must("acl", "add", target, name)
	}
	runTool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 4k", "nbd://127.0.0.1:10809/db")
	return g
}

// surfaceLines returns the submatches of a pattern at the start of the lines that list all that the program offers.
func surfaceLines(t *testing.T, pattern string) [][]string {
	text, err := os.ReadFile("../testdata/surface.txt")
	must(t, err)
	return regexp.MustCompile("(?m)^"+pattern).FindAllStringSubmatch(string(text), -1)
}

// stranger is the user nobody in a network namespace. It has no certificate and no secret, but knows all names.
type stranger struct {
	t    *testing.T
	what string
	// network is the file of its namespace, and serverIP where it reaches a listener on all addresses.
	network, serverIP string
}

// enterNetworkWithStrangers moves the test's goroutine, with the processes that it starts, to a network of its own.
func enterNetworkWithStrangers(t *testing.T) []stranger {
	need.Tools(t, "ip", "ss", "unshare", "nsenter")
	need.Root(t)
	runtime.LockOSThread() // the thread ends with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		need.Missing(t, "cannot make a network namespace: %v", err)
	}
	otherHost := start(t, exec.Command("unshare", "--net", "sh", "-c", "echo ready >&2; exec sleep infinity"))
	otherHost.awaitLog("ready")
	pid := otherHost.cmd.Process.Pid
	runTool(t, "sh", "-ec", fmt.Sprintf(`ip link set lo up
ip link add lan up type veth peer name lan netns %d; ip address add %s/24 dev lan
nsenter --target %[1]d --net sh -ec 'ip link set lan up; ip address add %[3]s/24 dev lan'`, pid, serverIP, otherHostIP))
	return []stranger{
		{t, "another user", fmt.Sprintf("/proc/%d/task/%d/ns/net", os.Getpid(), unix.Gettid()), "127.0.0.1"},
		{t, "another host", fmt.Sprintf("/proc/%d/ns/net", pid), serverIP},
	}
}

// do calls act on a thread that has become the stranger. The sockets and processes that act makes are the stranger's.
func (s stranger) do(act func() error) error {
	const nobody = 65534
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with this goroutine
		network, err := os.Open(s.network)
		if err == nil {
			defer network.Close()
			err = unix.Setns(int(network.Fd()), unix.CLONE_NEWNET)
		}
		// The functions of package syscall would change all threads.
		for _, call := range [][2]uintptr{{unix.SYS_SETGROUPS, 0}, {unix.SYS_SETGID, nobody}, {unix.SYS_SETUID, nobody}} {
			if _, _, errno := unix.RawSyscall(call[0], call[1], 0, 0); errno != 0 {
				err = errno
			}
		}
		if err != nil {
			s.t.Errorf("cannot become %s: %v", s.what, err)
		} else {
			err = act()
		}
		done <- err
	}()
	return <-done
}

func (s stranger) dial(address string) (conn net.Conn, err error) {
	err = s.do(func() error {
		conn, err = net.Dial("tcp", address)
		return err
	})
	if err != nil {
		s.t.Errorf("%s does not reach the listener: %v", s.what, err)
	}
	return conn, err
}

func (s stranger) trySocket(path string) {
	err := s.do(func() error {
		conn, err := net.Dial("unix", path)
		if err == nil {
			conn.Close()
		}
		return err
	})
	if !errors.Is(err, unix.EACCES) {
		s.t.Errorf("%s: connect: %v", s.what, err)
	}
}

// tryWithoutTicket is for the local socket of a chunkserver, to which any user can connect.
func (s stranger) tryWithoutTicket(address string) {
	var answer []byte
	err := s.do(func() error {
		conn, err := net.Dial("unix", address)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.Write(make([]byte, len(pb.Secret{})))
		if err == nil {
			answer, err = io.ReadAll(conn)
		}
		return err
	})
	if err != nil || len(answer) > 0 {
		s.t.Errorf("%s gets %d bytes for an invented ticket (%v)", s.what, len(answer), err)
	}
}

// qemuIO opens a disk, and writes to it.
func (s stranger) qemuIO(options string) (said []byte, err error) {
	err = s.do(func() error {
		said, err = exec.Command("qemu-io", "-c", "write -P 9 0 4k", "--image-opts", options).CombinedOutput()
		return err
	})
	return said, err
}

func (s stranger) tryNBD(address string) {
	host, port, _ := net.SplitHostPort(address)
	said, _ := s.qemuIO("driver=nbd,export=db,server.type=inet,server.host=" + host + ",server.port=" + port)
	if !regexp.MustCompile(`can't open.*(Denied|TLS)`).Match(said) {
		s.t.Errorf("%s is not refused: %s", s.what, said)
	}
}

func (s stranger) tryISCSI(address string) {
	options := "driver=iscsi,transport=tcp,lun=0,portal=" + address + ",initiator-name=" + host1 + ",target=" + vm1
	if said, _ := s.qemuIO(options); !bytes.Contains(said, []byte("Authentication failure")) {
		s.t.Errorf("%s is not refused under a listed name: %s", s.what, said)
	}
	if said, err := s.qemuIO(options + publicSuffix); err != nil {
		s.t.Errorf("%s cannot use a target that admits any: %v: %s", s.what, err, said)
	}
}

func (s stranger) tryNVMe(address string) {
	for subsystem, isPublic := range map[string]bool{subsystemName: false, subsystemName + publicSuffix: true} {
		c, err := nvmetest.Host{Address: address, Subsystem: subsystem, Dial: s.dial}.Attach(1)
		if err == nil {
			c.Close()
		}
		if (err == nil) != isPublic {
			s.t.Errorf("%s, under a listed name at %s: %v", s.what, subsystem, err)
		}
	}
}

// anonymousTLS shows no certificate, and does not care whom it talks to.
func anonymousTLS() *tls.Config { return &tls.Config{InsecureSkipVerify: true} }

// tryCalls makes every call that any server knows, with and without TLS.
func (s stranger) tryCalls(address string) {
	refusals := []codes.Code{codes.Unavailable, codes.Unauthenticated, codes.PermissionDenied, codes.Unimplemented}
	dialer := grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return s.dial(address) })
	for _, transport := range []credentials.TransportCredentials{insecure.NewCredentials(), credentials.NewTLS(anonymousTLS())} {
		conn, err := grpc.NewClient("passthrough:///"+address, dialer, grpc.WithTransportCredentials(transport))
		must(s.t, err)
		for _, method := range surfaceLines(s.t, `grpc (/\S+)`) {
			err := conn.Invoke(s.t.Context(), method[1], new(emptypb.Empty), new(emptypb.Empty))
			if !slices.Contains(refusals, status.Code(err)) {
				s.t.Errorf("%s: %s: %v", s.what, method[1], err)
			}
		}
		conn.Close()
	}
}

// tryWithoutCertificate is for a port that speaks other protocols too. Its TLS must fail before any of them begins.
func (s stranger) tryWithoutCertificate(address string) {
	s.tryCalls(address)
	raw, err := s.dial(address)
	must(s.t, err)
	defer raw.Close()
	must(s.t, raw.SetDeadline(time.Now().Add(testTimeout)))
	_, err = tls.Client(raw, anonymousTLS()).Read(make([]byte, 1))
	if err == nil || !strings.Contains(err.Error(), "remote error: tls") {
		s.t.Errorf("%s: TLS without a certificate: %v", s.what, err)
	}
}

func (s stranger) tryHTTP(address string) {
	s.tryRoutes(address, "/metrics", "/healthz", "/readyz", "/targets")
}

func (s stranger) tryAPI(address string) { s.tryRoutes(address) }

func (s stranger) tryRoutes(address string, public ...string) {
	transport := &http.Transport{
		TLSClientConfig: anonymousTLS(), DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) { return s.dial(address) },
	}
	routes := strings.NewReplacer("{view...}", "events", "{$}", "", "{name}", "ListVolumes")
	for _, route := range surfaceLines(s.t, `http (?:(GET|POST) )?(/\S*)`) {
		for _, scheme := range []string{"http://", "https://"} {
			path := routes.Replace(route[2])
			request, _ := http.NewRequest(route[1], scheme+address+path, nil)
			request.Header.Set("Content-Type", "application/json")
			answer, err := transport.RoundTrip(request)
			if err != nil {
				continue
			}
			body, _ := io.ReadAll(answer.Body)
			answer.Body.Close()
			if answer.StatusCode < http.StatusBadRequest && !slices.Contains(public, path) {
				s.t.Errorf("%s gets %s: %.100s", s.what, scheme+address+path, body)
			}
		}
	}
}
