//go:build !quick

package e2e

import (
	"fmt"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// lossyNetwork is a network namespace in which links can lose all their packets. Proxies would not do, because gateways
// with default settings tell each other their real addresses.
type lossyNetwork struct{ t *testing.T }

// party is the group id of a process, by which the network tells its connections from those of others.
type party uint32

func hostParty(i int) party    { return party(7000 + i) }
func gatewayParty(i int) party { return party(7100 + i) }

// process returns the attributes of a party's process. It gets a session of its own, for the reason that launch has.
func (n lossyNetwork) process(p party) *syscall.SysProcAttr {
	n.run("nft", fmt.Sprintf("add rule ip test sent tcp flags & (syn | ack) == syn meta skgid %d ct mark set %[1]d", p))
	return &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Gid: uint32(p)}}
}

// link is both directions of the connections that a party makes to an address.
type link struct {
	from party
	to   string
}

// String is its key in a set of nft.
func (l link) String() string {
	return fmt.Sprintf("%d . %s", l.from, l.to[strings.LastIndex(l.to, ":")+1:])
}

// Packets are dropped on arrival, so that the sender's TCP gets no error. The mark of a connection outlasts its process.
const lossyRules = `table ip test {
	set cut { type mark . inet_service; }
	chain count { type filter hook input priority 1; }
	chain sent { type filter hook output priority 0; }
	chain arrived { type filter hook input priority 0; ct mark . tcp dport @cut drop; ct mark . tcp sport @cut drop; }
}`

// enterLossyNetwork moves the test's goroutine there, with the processes that it starts. Other goroutines stay outside.
func enterLossyNetwork(t *testing.T) lossyNetwork {
	need.Tools(t, "ip", "ss", "nft")
	need.Root(t)
	runtime.LockOSThread() // the thread ends with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		need.Missing(t, "cannot make a network namespace: %v", err)
	}
	if o := finish(t, exec.Command("nft", lossyRules)); o.code != 0 {
		need.Missing(t, "cannot filter connections: %s", o.stderr)
	}
	n := lossyNetwork{t}
	n.run("ip", "link", "set", "lo", "up")
	return n
}

func (n lossyNetwork) run(name string, args ...string) string {
	n.t.Helper()
	o := finish(n.t, exec.Command(name, args...))
	if o.code != 0 {
		n.t.Fatalf("%s %q: %s", name, args, o.stderr)
	}
	return o.stdout
}

func (n lossyNetwork) cut(links ...link) (heal func()) {
	elements := ""
	for _, l := range links {
		elements += l.String() + ","
	}
	n.run("nft", "add element ip test cut {"+elements+"}")
	return func() { n.run("nft", "delete element ip test cut {"+elements+"}") }
}

// traffic returns how many bytes each link's party sends in a short time, without the small packets of an idle path.
func (n lossyNetwork) traffic(links ...link) (bytes []int) {
	rules := "flush chain ip test count"
	for _, l := range links {
		rules += "; add rule ip test count ct mark . tcp dport {" + l.String() + "} meta length > 1000 counter"
	}
	n.run("nft", rules)
	time.Sleep(300 * time.Millisecond)
	for _, m := range regexp.MustCompile(`bytes (\d+)`).FindAllStringSubmatch(n.run("nft", "list chain ip test count"), -1) {
		count, err := strconv.Atoi(m[1])
		must(n.t, err)
		bytes = append(bytes, count)
	}
	return bytes
}

// awaitDelivery returns when TCP has repeated all that was lost.
func (n lossyNetwork) awaitDelivery() {
	poll.Wait{Limit: testTimeout, Every: 200 * time.Millisecond}.Until(n.t, "no connection waits to send a packet again", func() bool {
		return !strings.Contains(n.run("ss", "--tcp", "--numeric", "--info"), " backoff:")
	})
}
