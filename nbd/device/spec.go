package device

import (
	"cmp"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// Defaults and limits of a mapping.
const (
	DefaultConnections = 1
	MaxConnections     = 16
	// DefaultBlockSize is that of most disks, and the smallest.
	DefaultBlockSize = 512
	maxBlockSize     = 4096
	MinTimeout       = time.Second
	// DefaultReattach is a year: a device waits rather than fails.
	DefaultReattach = 365 * 24 * time.Hour
	MaxReattach     = 10 * DefaultReattach
)

// DefaultTimeout is the default of Spec.Timeout. The driver drops one of several connections even if it is only slow,
// so such devices get more time.
func DefaultTimeout(connections int) time.Duration {
	if connections > 1 {
		return 30 * time.Second
	}
	return 5 * time.Second
}

// Spec describes the device that Map is to make. Connections, BlockSize and timeouts have
// defaults where they are 0.
type Spec struct {
	Volume string
	// Index is N of /dev/nbdN, or kernel.AnyDevice.
	Index       int
	ReadOnly    bool
	Connections int
	// BlockSize is that of the device's logical blocks, 0 for what suits the volume.
	BlockSize int64
	// Timeout is when the kernel resends a request whose connection has broken or, with several connections, is only
	// slow. Reattach is how long requests wait for the gateway before they fail.
	Timeout, Reattach time.Duration
	// Shared allows a volume to have more than one device.
	Shared bool
	// Ioctl attaches the device by ioctl, without netlink: it ends with the gateway.
	Ioctl bool
	// Image is another name that the user has given for the volume. It is only shown.
	Image string
	// Movable is for a volume that an orchestrator gives to one machine after another. A writable device fails
	// permanently unless the cluster can confirm that no other writer has had its volume since. A read-only device
	// takes no lease, so many machines can have one.
	Movable bool
	// Standby is for the disk of a virtual machine that migrates. It can be mapped while another machine has the
	// volume. Its first write takes the volume over from a device that has Standby too, which then fails permanently.
	Standby bool
	// Guest is for the disk of a virtual machine, whose contents the host must not interpret. The device gets no
	// partitions, and a mark that keeps udev from probing it. Standby implies Guest.
	Guest bool
	// OrAny takes another device if that of Index is taken. A device in Reserved is taken only if Index asks for it.
	OrAny    bool
	Reserved []int
	// Store, if set, is what Options.Stores needs to find the volume's gateway.
	Store string
	// WholeBlocks refuses a BlockSize below the volume's, for a volume that other machines write too.
	WholeBlocks bool
}

// complete sets the defaults.
func (m *Manager) complete(s Spec) Spec {
	s.Connections = cmp.Or(s.Connections, DefaultConnections)
	if s.Connections == 1 && !s.Ioctl && !m.system.WaitsForOnly() {
		s.Connections = 2 // with several, the driver resends a slow request on another one
	}
	s.Timeout = cmp.Or(s.Timeout, DefaultTimeout(s.Connections))
	s.Reattach = cmp.Or(s.Reattach, DefaultReattach)
	return s
}

func (s Spec) check() error {
	switch {
	case s.Index < kernel.AnyDevice:
		return fmt.Errorf("%w: device number %d", backend.ErrInvalid, s.Index)
	case s.Connections < 1 || s.Connections > MaxConnections:
		return fmt.Errorf("%w: %d connections: give 1 to %d", backend.ErrInvalid, s.Connections, MaxConnections)
	case s.BlockSize != 0 && (s.BlockSize < DefaultBlockSize || s.BlockSize > maxBlockSize || s.BlockSize&(s.BlockSize-1) != 0):
		return fmt.Errorf("%w: blocks of %d bytes: give 512, 1024, 2048 or 4096", backend.ErrInvalid, s.BlockSize)
	case s.Standby && (s.ReadOnly || s.Shared):
		return fmt.Errorf("%w: a device in standby must be writable, and the only one of its volume on this machine", backend.ErrInvalid)
	case s.Timeout < MinTimeout:
		return fmt.Errorf("%w: timeout %v: give %v or more", backend.ErrInvalid, s.Timeout, MinTimeout)
	case s.Reattach < s.Timeout || s.Reattach > MaxReattach:
		return fmt.Errorf("%w: re-attach timeout %v: give more than the timeout, %v, and at most %v", backend.ErrInvalid, s.Reattach, s.Timeout, MaxReattach)
	}
	return nil
}
