package guarantees

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	nbdclient "github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// scriptedKernel is a device.Driver and a device.System. It never uses the number of a device again.
type scriptedKernel struct {
	mu      sync.Mutex // guards devices, and all their fields
	devices []*blockDevice
}

// blockDevice sends a request again on the next socket if one breaks, as the nbd driver does.
type blockDevice struct {
	mu        *sync.Mutex
	config    kernel.Config
	connected bool
	sockets   []net.Conn
}

func (k *scriptedKernel) with(index int, do func(*blockDevice)) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if index < 0 || index >= len(k.devices) || !k.devices[index].connected {
		return backend.ErrNotFound
	}
	do(k.devices[index])
	return nil
}

func (k *scriptedKernel) newest() *blockDevice {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.devices[len(k.devices)-1]
}

func (k *scriptedKernel) Connect(c kernel.Config) (int, error) {
	k.mu.Lock()
	c.Index = len(k.devices)
	k.devices = append(k.devices, &blockDevice{mu: &k.mu, config: c, connected: true})
	k.mu.Unlock()
	return c.Index, k.Reconfigure(c)
}

func (k *scriptedKernel) Reconfigure(c kernel.Config) error {
	var fresh []net.Conn
	for _, file := range c.Sockets {
		socket, err := net.FileConn(file)
		if err != nil {
			return err
		}
		fresh = append(fresh, socket)
	}
	return k.with(c.Index, func(d *blockDevice) { d.sockets, d.config.DeadTimeout = append(d.sockets, fresh...), c.DeadTimeout })
}

func (k *scriptedKernel) Disconnect(index int) error {
	return k.with(index, func(d *blockDevice) {
		d.connected = false
		for _, socket := range d.sockets {
			socket.Close()
		}
	})
}

func (k *scriptedKernel) State(index int) (s kernel.State, _ error) {
	_ = k.with(index, func(d *blockDevice) { // an unused number has the zero state
		s = kernel.State{Connected: true, Backend: d.config.Backend, Size: d.config.Size, BlockSize: d.config.BlockSize, ReadOnly: d.config.ReadOnly}
	})
	return s, nil
}

func (k *scriptedKernel) Change(_ context.Context, c kernel.Change) error {
	return k.with(c.Index, func(d *blockDevice) { d.config.Size = cmp.Or(c.Size, d.config.Size) })
}

func (k *scriptedKernel) Devices() (all []int, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for index := range k.devices {
		all = append(all, index)
	}
	return all, nil
}

func (*scriptedKernel) Users(int) ([]string, error)                { return nil, nil }
func (*scriptedKernel) Flush(context.Context, int) (func(), error) { return func() {}, nil }
func (*scriptedKernel) Announce(int) error                         { return nil }
func (*scriptedKernel) WaitsForOnly() bool                         { return true }

func (d *blockDevice) read(p []byte, off int64) error  { return d.do(nbdclient.CmdRead, off, nil, p) }
func (d *blockDevice) write(p []byte, off int64) error { return d.do(nbdclient.CmdWrite, off, p, nil) }

// do waits for a socket, and for a size that includes the offset. It does not sit out the short timeout by which a
// gateway makes requests fail.
func (d *blockDevice) do(command nbdclient.Command, off int64, out, in []byte) error {
	request := nbdclient.AppendRequest(nil, nbdclient.SimpleReplies, nbdclient.Header{Command: command, Offset: uint64(off), Length: uint64(len(out) + len(in))})
	for end := time.Now().Add(testTimeout); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		d.mu.Lock()
		sockets, config := d.sockets, d.config
		d.mu.Unlock()
		if len(sockets) == 0 && config.DeadTimeout == device.MinTimeout {
			return fmt.Errorf("%w: the device has no socket", errRefused)
		} else if len(sockets) == 0 || off >= config.Size {
			continue
		}
		sockets[0].SetDeadline(end)
		if err := exchangeNBD(sockets[0], append(request, out...), in); err == nil || errors.Is(err, errRefused) {
			return err
		}
		sockets[0].Close()
		d.mu.Lock()
		d.sockets = d.sockets[1:]
		d.mu.Unlock()
	}
	return os.ErrDeadlineExceeded
}

func exchangeNBD(socket net.Conn, request, in []byte) error {
	if _, err := socket.Write(request); err != nil {
		return err
	}
	var reply struct {
		Magic, Errno uint32
		Cookie       uint64
	}
	if err := binary.Read(socket, binary.BigEndian, &reply); err != nil {
		return err
	} else if reply.Errno != 0 {
		return fmt.Errorf("%w with errno %d", errRefused, reply.Errno)
	}
	return errorOf(io.ReadFull(socket, in))
}
