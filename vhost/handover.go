package vhost

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// A gateway that is replaced passes its connections on, because not every guest survives a reconnect: QEMU 7.2 misses
// it while the guest is paused, and libvirt 9.0 turns reconnecting off for a disk that it hot-plugs.
//
// The state of a device follows from the client's messages. So instead of serializing it, a connection keeps the last
// message of each kind, with copies of its descriptors. It writes these to socket pairs, from which the successor reads
// them as if the client had sent them.

// Handed is a connection on its way from one gateway to the next.
type Handed struct {
	Volume string
	// Files has the client's socket, and then the sockets with its messages. There are at most 16.
	Files []*os.File
}

const maxHandedFiles = 16

// Close closes this process's copies of the files.
func (h Handed) Close() {
	for _, f := range h.Files {
		_ = f.Close()
	}
}

// setupOrder has the kinds of messages that make up a device, in an order that rebuilds it. Those from SetVringNum on
// are about one queue. The memory precedes them all, and is kept as regionFiles.
var setupOrder = []wire.Kind{
	wire.SetOwner, wire.SetProtocolFeatures, wire.SetFeatures, wire.SetBackendReqFD, wire.SetLogBase, wire.SetInflightFD,
	wire.SetVringNum, wire.SetVringAddr, wire.SetVringBase, wire.SetVringEnable, wire.SetVringCall, wire.SetVringErr, wire.SetVringKick,
}

// setup has the last message of each kind. The key is the kind's index in setupOrder, and the queue.
type setup map[[2]int]wire.Message

func placeOf(kind wire.Kind, queue int) [2]int {
	rank := slices.Index(setupOrder, kind)
	if rank < slices.Index(setupOrder, wire.SetVringNum) {
		queue = 0
	}
	return [2]int{rank, queue}
}

// note keeps a copy of a message before it is served. That is safe because a refused message ends the connection.
func (s setup) note(m *wire.Message) error {
	queue := 0
	if len(m.Body) > 0 {
		queue = int(m.Body[0])
	}
	switch {
	case m.Kind == wire.GetVringBase:
		s.drop(wire.SetVringKick, queue)
	case m.Kind == wire.ResetOwner:
		for queue := range maxQueues {
			s.drop(wire.SetVringKick, queue)
		}
	case slices.Contains(setupOrder, m.Kind):
		s.drop(m.Kind, queue)
		kept := wire.Message{Kind: m.Kind, Body: slices.Clone(m.Body[:min(len(m.Body), maxSetupBody)])}
		defer func() { s[placeOf(m.Kind, queue)] = kept }()
		for _, fd := range m.Files[:min(len(m.Files), maxSetupFiles(m.Kind))] {
			copied, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
			if err != nil {
				return err
			}
			kept.Files = append(kept.Files, copied)
		}
	}
	return nil
}

// maxSetupBody and maxSetupFiles bound what is kept of a message to what its kind uses, which the quota has counted.
var maxSetupBody = len(wire.Body(wire.VringAddr{}))

func maxSetupFiles(kind wire.Kind) int {
	switch kind {
	case wire.SetBackendReqFD, wire.SetLogBase, wire.SetInflightFD, wire.SetVringCall, wire.SetVringErr, wire.SetVringKick:
		return 1
	}
	return 0
}

func (s setup) has(kind wire.Kind) bool {
	_, has := s[placeOf(kind, 0)]
	return has
}

func (s setup) drop(kind wire.Kind, queue int) {
	m := s[placeOf(kind, queue)]
	m.Close()
	delete(s, placeOf(kind, queue))
}

func (s setup) close() {
	for _, m := range s {
		m.Close()
	}
}

func (s setup) messages() (all []wire.Message) {
	for _, place := range slices.SortedFunc(maps.Keys(s), func(a, b [2]int) int { return slices.Compare(a[:], b[:]) }) {
		all = append(all, s[place])
	}
	return all
}

// writeMessages writes the messages to new socket pairs, and appends their reading ends to files. Nothing reads them
// yet, so it starts another pair when one is full.
func writeMessages(files []*os.File, messages []wire.Message) ([]*os.File, error) {
	writer := -1
	defer func() { _ = unix.Close(writer) }()
	for _, m := range messages {
		for writer < 0 || m.WriteNow(writer) != nil {
			if len(files) == maxHandedFiles {
				return files, errors.New("its messages do not fit into the sockets")
			}
			pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return files, err
			}
			_ = unix.Close(writer)
			writer, files = pair[0], append(files, os.NewFile(uintptr(pair[1]), "messages"))
		}
	}
	return files, nil
}

// HandOver is Shutdown, but returns the connections instead of closing them. The caller closes them in the end.
func (s *Server) HandOver(ctx context.Context) ([]Handed, error) {
	s.handsOver.Store(true)
	err := s.Shutdown(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.handed, err
}

// leave stops the queues of a connection that is drained, and keeps it for HandOver.
func (c *conn) leave() {
	var socket *os.File
	if c.socket.server.handsOver.Load() {
		socket, _ = c.nc.File() // without it, the client has to reconnect
	}
	c.leaving.Store(true)
	c.stopAll()
	if socket == nil {
		return
	}
	handed, err := Handed{c.disk.Volume, []*os.File{socket}}, context.Cause(c.ctx)
	if err == nil || c.setup.has(wire.SetInflightFD) { // the in-flight area has the requests that were cut off
		for i := range c.slots {
			if s := c.slots[i].Load(); s != nil {
				_ = c.setup.note(&wire.Message{Kind: wire.SetVringBase, Body: wire.Body(wire.VringState{Index: uint32(i), Number: uint32(s.base)})}) // it has no file
			}
		}
		first := []wire.Message{c.passHistory().message()}
		handed.Files, err = writeMessages(handed.Files, slices.Concat(first, c.regions.messages(), c.setup.messages()))
	}
	if err != nil {
		c.log.Warn("a vhost-user client cannot be handed over, and has to reconnect", "error", err)
		handed.Close()
		return
	}
	s := c.socket.server
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handed = append(s.handed, handed)
}

// Resume serves a connection that another gateway has handed over for the socket's volume. The caller closes h.
func (k *Socket) Resume(h Handed) error {
	var conns []*net.UnixConn
	var err error
	for _, f := range h.Files {
		nc, failure := net.FileConn(f)
		if local, isUnix := nc.(*net.UnixConn); isUnix {
			conns = append(conns, local)
		}
		err = cmp.Or(err, failure)
	}
	if len(conns) == 0 || len(conns) < len(h.Files) {
		for _, nc := range conns {
			_ = nc.Close()
		}
		return cmp.Or(err, errors.New("a file is no unix socket"))
	}
	c := newConn(k, conns[0])
	c.earlierMessages = conns[1:]
	if len(conns) > 1 {
		c.history = history{Shares: true, unknown: true}
	}
	k.server.run(c)
	return nil
}

// replay serves the messages that an earlier gateway has kept. It sends no replies, because the client already has
// them.
func (c *conn) replay(heard func()) error {
	defer func() {
		for _, from := range c.earlierMessages {
			_ = from.Close()
		}
	}()
	for _, from := range c.earlierMessages {
		for {
			m, err := wire.Read(from)
			if errors.Is(err, io.EOF) {
				break
			} else if err == nil && m.Kind == historyKind {
				c.history = history{}
				err = json.Unmarshal(m.Body, &c.history)
				c.usesSlots = c.history.Slots
			} else if err == nil {
				heard()
				_, err = c.apply(&m)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}
