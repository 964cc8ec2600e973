// Package vhosttest is a vhost-user-blk client for tests and benchmarks. It plays both QEMU and the guest's driver.
// Its memory and rings are open to the caller, so that it can also misbehave.
package vhosttest

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// Timeout bounds each wait for the server.
const Timeout = time.Minute

// clientBase is where the memory is said to be in this process.
const clientBase = 1 << 40

// Options of NewGuest.
type Options struct {
	// Queues is 1 by default, and Data, the memory for payloads, 16 MiB.
	Queues, Data int
	// Without has virtio features that the guest does not accept.
	Without uint64
	// Protocol has protocol features that it accepts beyond those of QEMU 7.2.
	Protocol uint64
}

// Guest is a virtual machine with one disk. It keeps its state between connections.
type Guest struct {
	// Memory is all of it: an address is an index. Its file is File.
	Memory []byte
	File   int
	// DataAt is the address of the memory for payloads.
	DataAt int
	Queues []*Queue
	// Features are those that both sides have.
	Features uint64
	// Log is the dirty log after StartLog.
	Log []byte

	opts     Options
	conn     *net.UnixConn
	protocol uint64
	inflight wire.Message
	logFile  int
}

func newFile(size int) (fd int, data []byte, err error) {
	if fd, err = unix.MemfdCreate("guest", unix.MFD_CLOEXEC); err == nil {
		err = unix.Ftruncate(fd, int64(size))
	}
	if err == nil {
		data, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	return fd, data, err
}

// NewGuest returns a guest that is not connected yet. It must be closed.
func NewGuest(o Options) (g *Guest, err error) {
	o.Queues, o.Data = cmp.Or(o.Queues, 1), cmp.Or(o.Data, 16<<20)
	g = &Guest{opts: o, DataAt: o.Queues * queueBytes}
	g.File, g.Memory, err = newFile(g.DataAt + o.Data)
	for i := 0; i < o.Queues && err == nil; i++ {
		var q *Queue
		q, err = newQueue(g, i)
		g.Queues = append(g.Queues, q)
	}
	return g, err
}

// Close disconnects the guest and frees its memory.
func (g *Guest) Close() {
	g.Disconnect()
	g.Reset()
	for _, q := range g.Queues {
		q.close()
	}
	_, _ = unix.Munmap(g.Memory), unix.Close(g.File)
	if g.Log != nil {
		_, _ = unix.Munmap(g.Log), unix.Close(g.logFile)
	}
}

// Reset drops the in-flight area, as a reboot does.
func (g *Guest) Reset() { g.inflight.Close() }

// Disconnect closes the connection without stopping the queues.
func (g *Guest) Disconnect() {
	if g.conn != nil {
		_ = g.conn.Close()
	}
}

// Send sends a message, whose body consists of the values, without waiting for a reply.
func (g *Guest) Send(kind wire.Kind, files []int, values ...any) error {
	return wire.Message{Kind: kind, Body: wire.Body(values...), Files: files}.Write(g.conn)
}

// Ask sends a message that has a reply, and returns that.
func (g *Guest) Ask(kind wire.Kind, files []int, values ...any) (wire.Message, error) {
	if err := errors.Join(g.conn.SetDeadline(time.Now().Add(Timeout)), g.Send(kind, files, values...)); err != nil {
		return wire.Message{}, err
	}
	reply, err := wire.Read(g.conn)
	if err == nil && reply.Kind != kind {
		err = fmt.Errorf("the reply to message %d is %d", kind, reply.Kind)
	}
	return reply, err
}

func ask[T any](g *Guest, kind wire.Kind, values ...any) (value T, _ error) {
	reply, err := g.Ask(kind, nil, values...)
	if err != nil {
		return value, err
	}
	return wire.Decode[T](reply.Body)
}

// Sync returns when the server has handled all messages, or an error if it has closed the connection.
func (g *Guest) Sync() error {
	_, err := g.Ask(wire.GetFeatures, nil)
	return err
}

// Finish sends no more, and discards the replies until the server has closed the connection.
func (g *Guest) Finish() {
	_, _ = g.conn.CloseWrite(), g.conn.SetDeadline(time.Now().Add(Timeout))
	_, _ = io.Copy(io.Discard, g.conn)
}

// Dial connects and agrees on features.
func (g *Guest) Dial(path string) (err error) {
	g.Disconnect()
	if g.conn, err = net.DialUnix("unix", nil, &net.UnixAddr{Name: path}); err != nil {
		return err
	}
	if g.Features, err = ask[uint64](g, wire.GetFeatures); err != nil {
		return err
	}
	const unused = wire.FeatureLogAll | wire.FeatureIOMMU | wire.FeaturePackedRing
	g.Features &^= g.opts.Without | unused
	g.protocol, err = ask[uint64](g, wire.GetProtocolFeatures)
	g.protocol &= wire.ProtocolQueues | wire.ProtocolLog | wire.ProtocolBackendReq | wire.ProtocolConfig | wire.ProtocolInflight | g.opts.Protocol
	return errors.Join(err, g.Send(wire.SetProtocolFeatures, nil, g.protocol), g.Send(wire.SetOwner, nil))
}

// Connect is Dial and Start. After a crash of the server, it goes on as QEMU does.
func (g *Guest) Connect(path string) error {
	if err := g.Dial(path); err != nil {
		return err
	}
	for _, q := range g.Queues {
		q.base = q.usedIndex()
	}
	return g.Start()
}

// Start shares the memory and starts the queues.
func (g *Guest) Start() error {
	if g.inflight.Files == nil && g.protocol&wire.ProtocolInflight != 0 {
		var err error
		if g.inflight, err = g.Ask(wire.GetInflightFD, nil, wire.Inflight{Queues: uint16(len(g.Queues)), QueueSize: QueueSize}, uint32(0)); err != nil {
			return err
		}
	}
	errs := []error{g.sendFeatures(), g.ShareMemory()}
	if g.inflight.Files != nil {
		errs = append(errs, g.Send(wire.SetInflightFD, g.inflight.Files, g.inflight.Body))
	}
	for _, q := range g.Queues {
		errs = append(errs, q.start())
	}
	return errors.Join(append(errs, g.Sync())...)
}

// ShareMemory sends the memory as two regions, which meet in the middle of the memory for payloads.
func (g *Guest) ShareMemory() error {
	border := uint64(g.DataAt + g.opts.Data/2)
	return g.Send(wire.SetMemTable, []int{g.File, g.File}, wire.MemTable{Count: 2},
		wire.Region{Size: border, Client: clientBase},
		wire.Region{Guest: border, Size: uint64(len(g.Memory)) - border, Client: clientBase + border, Offset: border})
}

func (g *Guest) sendFeatures() error {
	if g.Log != nil {
		return g.Send(wire.SetFeatures, nil, g.Features|wire.FeatureLogAll)
	}
	return g.Send(wire.SetFeatures, nil, g.Features)
}

// Stop stops the queues, as at the end of a migration.
func (g *Guest) Stop() error {
	for _, q := range g.Queues {
		state, err := ask[wire.VringState](g, wire.GetVringBase, wire.VringState{Index: uint32(q.index)})
		q.base = uint16(state.Number)
		if err != nil {
			return err
		}
	}
	return nil
}

// StartLog begins a migration. After a Connect, it must be called again.
func (g *Guest) StartLog() (err error) {
	if g.Log == nil {
		g.logFile, g.Log, err = newFile(len(g.Memory)/4096/8 + 8)
	}
	if err == nil {
		_, err = g.Ask(wire.SetLogBase, []int{g.logFile}, wire.Log{Size: uint64(len(g.Log))})
	}
	errs := []error{err, g.sendFeatures()}
	for _, q := range g.Queues {
		errs = append(errs, q.sendAddress())
	}
	return errors.Join(append(errs, g.Sync())...)
}

// Config reads the configuration space.
func (g *Guest) Config() (wire.BlockConfig, error) {
	size := len(wire.Body(wire.BlockConfig{}))
	reply, err := ask[struct {
		wire.ConfigRange
		wire.BlockConfig
	}](g, wire.GetConfig, wire.ConfigRange{Size: uint32(size)}, wire.BlockConfig{})
	return reply.BlockConfig, err
}

// AwaitGrowth gives the server a channel for its own messages, calls grow, and waits for the message that the size has
// changed.
func (g *Guest) AwaitGrowth(grow func() error) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _, _ = unix.Close(pair[0]), unix.Close(pair[1]) }()
	timeout := unix.NsecToTimeval(int64(Timeout))
	if err := errors.Join(unix.SetsockoptTimeval(pair[0], unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout), g.Send(wire.SetBackendReqFD, pair[1:]), grow()); err != nil {
		return err
	}
	got := make([]byte, wire.HeaderSize)
	for _, err = unix.Read(pair[0], got); err == unix.EINTR; {
		_, err = unix.Read(pair[0], got)
	}
	if err == nil && wire.Kind(got[0]) != wire.ConfigChanged {
		err = fmt.Errorf("the server has sent %x", got)
	}
	return err
}
