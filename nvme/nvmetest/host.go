// Package nvmetest is a small NVMe/TCP host for tests and benchmarks. Its queues are for one goroutine each.
package nvmetest

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"fmt"
	"net"

	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

var le = binary.LittleEndian

// Host has the settings of one controller. It needs an Address and a Subsystem.
type Host struct {
	Address, Subsystem string
	// Name is DefaultName if it is empty.
	Name            string
	Framing         wire.Framing
	KeepAliveMillis uint32
	// Dial makes a TCP connection if it is nil.
	Dial func(address string) (net.Conn, error)
}

// DefaultName is the NQN of a Host without another.
const DefaultName = "nqn.2026-12.io.curve:test-host"

// Open returns a connection that is ready for the command Connect.
func (h Host) Open() (*Queue, error) {
	if h.Dial == nil {
		h.Dial = func(address string) (net.Conn, error) { return net.Dial("tcp", address) }
	}
	conn, err := h.Dial(h.Address)
	if err != nil {
		return nil, err
	}
	q := &Queue{Conn: conn, framing: h.Framing, in: bufio.NewReaderSize(conn, 16<<10), sent: map[uint16][]byte{}}
	q.out = h.Framing.Init(wire.ICReq)
	if _, err = q.readHeader(); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return q, nil
}

// Connect returns the command that connects a queue of 128 entries.
func (h Host) Connect(queue, controller uint16) Command {
	data := make([]byte, wire.ConnectSize)
	le.PutUint16(data[16:], controller)
	copy(data[256:], h.Subsystem)
	copy(data[512:], cmp.Or(h.Name, DefaultName))
	return Command{wire.OpFabrics, wire.FabricsConnect, [6]uint32{uint32(queue) << 16, 127, h.KeepAliveMillis}, data}
}

// Controller is enabled, and has all kinds of events turned on.
type Controller struct {
	ID uint16
	// Queues begins with the admin queue.
	Queues []*Queue
}

// Attach connects a controller with some IO queues. It does not authenticate, and sends no Keep Alive by itself.
func (h Host) Attach(queues uint16) (_ *Controller, err error) {
	c := &Controller{ID: wire.AnyController}
	for id := uint16(0); id <= queues && err == nil; id++ {
		err = c.addQueue(h, id)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Controller) addQueue(h Host, id uint16) error {
	q, err := h.Open()
	if err != nil {
		return err
	}
	c.Queues = append(c.Queues, q)
	result, err := q.Do(h.Connect(id, c.ID))
	c.ID = uint16(result)
	if err != nil || id > 0 {
		return err
	}
	const enable = 1 | 6<<16 | 4<<20 // with the sizes of queue entries
	if _, err = q.Do(Command{wire.OpFabrics, wire.FabricsSet, [6]uint32{0, wire.PropertyConfig, enable}, nil}); err == nil {
		_, err = q.Do(Command{Opcode: wire.OpSetFeatures, Dwords: [6]uint32{wire.FeatureEvents, 1<<8 | 1<<11 | 1<<31}})
	}
	return err
}

// Close drops all connections without a shutdown.
func (c *Controller) Close() {
	for _, q := range c.Queues {
		_ = q.Close()
	}
}

// Command is one of any kind.
type Command struct {
	Opcode byte
	// Namespace is the type of a fabrics command.
	Namespace uint32
	// Dwords are those from 10 on.
	Dwords [6]uint32
	// Data is sent or filled, as the opcode says.
	Data []byte
}

// Read returns a read of a namespace with blocks of 512 bytes. The offset is in bytes.
func Read(namespace uint32, offset int64, data []byte) Command {
	return Command{wire.OpRead, namespace, [6]uint32{uint32(offset >> 9), uint32(offset >> 41), uint32(len(data)>>9 - 1)}, data}
}

// Write is like Read.
func Write(namespace uint32, offset int64, data []byte) Command {
	c := Read(namespace, offset, data)
	c.Opcode = wire.OpWrite
	return c
}

// Log returns the command that reads the start of a log page.
func Log(page byte, data []byte) Command {
	last := uint32(len(data)/4 - 1)
	return Command{wire.OpGetLog, wire.AllNamespaces, [6]uint32{last<<16 | uint32(page), last >> 16}, data}
}

// KeepAlive is the admin command of that name.
var KeepAlive = Command{Opcode: wire.OpKeepAlive}

// Failure is the status of a command that has failed.
type Failure wire.Status

// ErrInaccessible is the answer of a gateway that does not have the volume.
const ErrInaccessible = Failure(wire.Inaccessible)

func (f Failure) Error() string { return fmt.Sprintf("NVMe status %#x", uint16(f)) }
