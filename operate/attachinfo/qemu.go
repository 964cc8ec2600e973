package attachinfo

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"os/exec"
	"regexp"
	"strings"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// reconnectDelay is how many seconds QEMU's NBD client lets requests wait for the gateway before it fails them: a day.
const reconnectDelay = 86400

// QEMU has what options for QEMU depend on besides the route.
type QEMU struct {
	// Version is such as "9.2". "" stands for one before that, which has only the option reconnect for a socket.
	Version string
	// Credentials is the directory with the client's certificate for NBD, or the file with its CHAP secret.
	Credentials string
}

var versions = regexp.MustCompile(`\d+\.\d+`)

// InstalledQEMU returns the version of this machine's QEMU, or "" if it has none.
func InstalledQEMU(ctx context.Context) string {
	for _, program := range []string{"qemu-system-x86_64", "qemu-system-aarch64", "/usr/libexec/qemu-kvm"} {
		if out, err := exec.CommandContext(ctx, program, "--version").Output(); err == nil {
			return string(versions.Find(out))
		}
	}
	return ""
}

// Options returns one line for a shell, and notes on what else the machine needs.
func (q QEMU) Options(r Route) (line string, notes []string, _ error) {
	var major, minor int
	if _, err := fmt.Sscanf(q.Version, "%d.%d", &major, &minor); err != nil && q.Version != "" {
		return "", nil, plain.UsageErrorf("--qemu-version %q: write it as 9.2", q.Version)
	}
	id := fmt.Sprintf("curve-%.4x", sha256.Sum256([]byte(r.Volume))) // each disk of a machine needs its own
	if r.Via == Vhost {
		reconnect := []string{"reconnect", "1"}
		if major > 9 || major == 9 && minor >= 2 {
			reconnect = []string{"reconnect-ms", "100"}
		}
		note := "the guest's memory must be shared, such as with: -m 4G -object memory-backend-memfd,id=mem,size=4G,share=on -machine memory-backend=mem"
		return option("-chardev", "socket", append([]string{"id", id, "path", r.Socket}, reconnect...)...) + " " + option("-device", "vhost-user-blk-pci", "chardev", id), []string{note}, nil
	}
	var words []string
	node := []string{"node-name", id, "discard", "unmap", "cache.direct", "on"}
	if r.ReadOnly {
		node = append(node, "read-only", "on")
	}
	switch {
	case r.Via == ISCSI:
		node = append(node, "transport", "tcp", "portal", net.JoinHostPort(r.Host, r.Port), "target", r.Target, "lun", fmt.Sprint(r.LUN), "initiator-name", r.Initiator)
	case r.Socket != "":
		node = append(node, "export", r.Volume, "reconnect-delay", fmt.Sprint(reconnectDelay), "server.type", "unix", "server.path", r.Socket)
	default:
		node = append(node, "export", r.Volume, "reconnect-delay", fmt.Sprint(reconnectDelay), "server.type", "inet", "server.host", r.Host, "server.port", r.Port)
	}
	switch secret := id + "-secret"; {
	case r.TLS && q.Credentials == "":
		return "", nil, plain.UsageErrorf("the listener requires TLS: give --credentials DIR, with the directory that `curve-nbd cert client NAME` writes")
	case r.User != "" && q.Credentials == "":
		return "", nil, plain.UsageErrorf("the target requires CHAP: give --credentials FILE, with the secret of the user %q and no line end", r.User)
	case r.TLS:
		words, node = append(words, option("-object", "tls-creds-x509", "id", secret, "endpoint", "client", "dir", q.Credentials)), append(node, "tls-creds", secret)
		if r.Socket != "" {
			node = append(node, "tls-hostname", "localhost")
		}
		notes = append(notes, allowNote(r))
	case r.User != "":
		words, node = append(words, option("-object", "secret", "id", secret, "file", q.Credentials)), append(node, "user", r.User, "password-secret", secret)
	}
	device := []string{"drive", id, "serial", r.Serial}
	if r.BlockSize != 0 {
		device = append(device, "logical_block_size", fmt.Sprint(r.BlockSize), "physical_block_size", "4096")
	}
	return strings.Join(append(words, option("-blockdev", string(r.Via), node...), option("-device", "virtio-blk-pci", device...)), " "), notes, nil
}

func allowNote(r Route) string {
	return fmt.Sprintf("the client's certificate must be allowed: curve-nbd volume allow %s --client NAME", plain.ShellWord(r.Volume))
}

// option returns a flag with its list of keys and values, without those that are "". QEMU reads two commas as one within
// a value. The list is quoted only if a shell would change it, so that $(...) works for ordinary names.
func option(flag, kind string, pairs ...string) string {
	list := kind
	for i := 0; i < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			list += "," + pairs[i] + "=" + strings.ReplaceAll(pairs[i+1], ",", ",,")
		}
	}
	if bare := strings.ReplaceAll(list, "=", ""); plain.ShellWord(bare) != bare {
		list = plain.ShellWord(list)
	}
	return flag + " " + list
}
