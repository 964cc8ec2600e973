package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/opencurve/curve-nbd/pki"
)

func (c config) tlsDir() string { return filepath.Join(c.dir, "tls") }

// withTLS has fio encrypt to our server and to nbdkit. Both use the certificate that ours makes.
func withTLS(c config, ours, nbdkit *server) ([]*server, error) {
	client := filepath.Join(c.dir, "client"+c.label)
	if _, err := pki.IssueClient(c.tlsDir(), "fio", filepath.Join(client, ".pki", "libnbd"), pki.ClientLife); err != nil {
		return nil, err
	}
	ours.tlsHome, nbdkit.tlsHome = client, client
	ours.setup = append(ours.setup, []string{c.bin, "volume", "allow", "bench", "--client", "fio"})
	return []*server{ours, nbdkit}, nil
}

// atHome has fio find its certificates. It takes none from the URI, and libnbd looks into the home only
// for other users than root: so fio gets a user namespace.
func atHome(fio *exec.Cmd, home string) {
	fio.Env = append(os.Environ(), "HOME="+home)
	if os.Getuid() == 0 {
		user := []syscall.SysProcIDMap{{ContainerID: 1000, HostID: 0, Size: 1}}
		fio.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER, UidMappings: user, GidMappings: user}
	}
}
