package csidriver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"

	"google.golang.org/grpc/peer"

	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

// callerListener gives each connection the ID of the process at its other end, as its remote address.
type callerListener struct{ net.Listener }

type callerConn struct {
	net.Conn
	caller caller
}

// caller is a process ID, or 0 if the process is in another PID namespace.
type caller int

func (caller) Network() string            { return "unix" }
func (c caller) String() string           { return fmt.Sprint("pid:", int(c)) }
func (c callerConn) RemoteAddr() net.Addr { return c.caller }

func (l callerListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	pid, _, _ := socket.Peer(conn) // an unknown caller counts as one in another container
	return callerConn{conn, caller(pid)}, nil
}

// kubeletsDir matches the paths that kubelet gives a driver. Its group is kubelet's root directory.
var kubeletsDir = regexp.MustCompile(`^(/.*?)/(plugins|pods)/`)

// checkSeen refuses a target at which the caller would not see a mount. The specification has the caller create dir,
// which is the target or its parent, so the driver never does.
func checkSeen(ctx context.Context, dir, target string) error {
	var pid caller
	if p, ok := peer.FromContext(ctx); ok {
		pid, _ = p.Addr.(caller)
	}
	err := media.CheckSeen(dir, target, int(pid))
	if root := kubeletsDir.FindStringSubmatch(dir); root != nil && errors.Is(err, media.ErrUnseen) {
		return fmt.Errorf("%w: upgrade the chart with --set kubeletDir=%s, which is the root directory of this node's kubelet", err, root[1])
	}
	return err
}

// CheckPodDir checks at the start that mounts reach kubelet. dir is kubelet's directory for the driver's own pod, so
// it does not exist if kubelet uses another root directory than the driver was given.
func CheckPodDir(dir string) error {
	err := media.CheckSeen(dir, dir, 0)
	if errors.Is(err, media.ErrUnseen) {
		return fmt.Errorf("%w: set the chart's kubeletDir to the --root-dir of kubelet, which must be on a shared mount; docs/guide/kubernetes.md lists the usual ones", err)
	}
	return err
}
