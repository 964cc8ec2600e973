package vhosttable

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost"
)

// keep holds copies of connections that were handed over until the records say how to serve them. They must outlast an
// MDS that is slow or away, because libblkio, Firecracker and some guests of QEMU never reconnect.
func (t *Table) keep(handed []vhost.Handed) {
	for _, h := range handed {
		own, err := copyOf(h)
		if err != nil {
			own.Close()
			t.opts.Log.Warn("a vhost-user client that was handed over has to reconnect", "volume", h.Volume, "error", err)
			continue
		}
		t.handed = append(t.handed, own)
	}
}

func copyOf(h vhost.Handed) (vhost.Handed, error) {
	own := vhost.Handed{Volume: h.Volume}
	for _, f := range h.Files {
		fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return own, err
		}
		own.Files = append(own.Files, os.NewFile(uintptr(fd), f.Name()))
	}
	return own, nil
}

// resume serves the connections that were kept. The records must be loaded.
func (t *Table) resume() {
	for _, h := range t.handed {
		if r, _ := t.get(h.Volume); r.socket == nil || r.socket.Resume(h) != nil {
			t.opts.Log.Warn("a vhost-user client that was handed over has to reconnect", "volume", h.Volume)
		}
		h.Close()
	}
	t.handed = nil
}
