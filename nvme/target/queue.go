package target

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

var le = binary.LittleEndian

// queue is one connection. Its reader decodes the PDUs, and answers the commands that need not wait. The others are
// answered through writer.
type queue struct {
	*stream.Conn
	server  *Server
	framing wire.Framing
	// id, entries and controller are set by Connect.
	id         uint16
	entries    uint64
	controller *controller
	// taken counts the commands that were read, and answered their completions.
	taken, answered atomic.Uint64
	writer          stream.Writer[*task]
	solicited       solicited
	// vectors are those of the write that is under way. The lock of Out guards them.
	vectors [][]byte

	// The reader owns the fields below.
	admission
	batch batch
}

// Serve implements stream.Client.
func (q *queue) Serve() {
	q.writer.Init(q)
	q.batch.out, q.entries = q.Out, maxEntries
	q.setDeadline(time.Now().Add(q.server.opts.ConnectTimeout))
	err := q.initialize()
	if err == nil {
		err = q.read()
	}
	q.sendFinal(err)
	q.logEnd(cmp.Or(q.busy, err))
	q.Fail(nil)
	switch {
	case q.id == 0 && q.controller != nil:
		q.controller.end(isHangUp(err))
	case q.admitted:
		for _, a := range q.controller.attached.all() {
			a.lane.Sweep()
		}
		defer q.controller.running.Done()
	}
	q.solicited.close()
	q.writer.Close()
}

func (q *queue) setDeadline(t time.Time) {
	q.In.SetDeadline(t)
	_ = q.Socket.SetWriteDeadline(t)
}

// Check implements stream.Client.
func (q *queue) Check(clock int64) {
	q.Conn.Check(clock)
	if q.solicited.isStalled(clock - int64(q.server.opts.StallTimeout)) {
		q.Cut("it does not send the data of its writes")
	}
}

// initialize answers the first PDU of the connection.
func (q *queue) initialize() error {
	l, err := q.readLayout()
	if err != nil {
		return err
	} else if l.Type != wire.ICReq {
		return wire.Fatalf(wire.SequenceError, 0, "the connection does not begin with an ICReq")
	}
	if q.framing, err = wire.DecodeICReq(q.In.Bytes()); err != nil {
		return err
	}
	q.In.Skip(l.Len)
	q.Heard()
	return q.Out.Write([][]byte{q.framing.Init(wire.ICResp)})
}

// read serves PDUs until the connection ends. It sends its answers when it has served all that the socket had.
func (q *queue) read() error {
	for served := 0; q.Context().Err() == nil; served++ {
		if len(q.In.Bytes()) == 0 && (served < 2 || q.In.More() != nil) {
			if err := q.batch.flush(); err != nil {
				return err
			}
			q.In.NoteBatch(served, q.id == 0 || q.writer.Busy())
			served = 0
			if err := q.In.Fill(false); err != nil {
				return err
			}
		}
		err := q.servePDU()
		if err == nil && q.batch.isFull() {
			err = q.batch.flush()
		}
		if err != nil {
			return err
		}
	}
	return q.Context().Err()
}

// need reads until the input has n bytes. It sends the waiting answers before it waits itself.
func (q *queue) need(n int) error {
	if len(q.In.Bytes()) >= n || q.In.More() == nil && len(q.In.Bytes()) >= n {
		return nil
	} else if err := q.batch.flush(); err != nil {
		return err
	}
	return q.In.Need(n)
}

// readLayout returns when the input begins with a header of a valid layout.
func (q *queue) readLayout() (l wire.Layout, err error) {
	if err = q.need(wire.CommonSize); err == nil {
		l, err = q.framing.DecodeLayout(q.In.Bytes())
	}
	if err == nil {
		err = q.need(max(l.HeaderLen, l.DataAt))
	}
	if err == nil && l.Type == wire.H2CTermReq {
		err = fmt.Errorf("the host has terminated the connection with the fatal error status %d", le.Uint16(q.In.Bytes()[wire.CommonSize:]))
	}
	return l, err
}

func (q *queue) servePDU() error {
	l, err := q.readLayout()
	if err != nil {
		return err
	} else if l.Type == wire.ICReq {
		return wire.Fatalf(wire.SequenceError, 0, "the host has sent a second ICReq")
	}
	if err := q.framing.CheckHeader(q.In.Bytes(), l.HeaderLen); err != nil {
		return err
	}
	q.In.Bulk = l.Type == wire.H2CData || q.In.Bulk && l.DataLen == 0
	if l.Type == wire.H2CData {
		return q.receive(l)
	}
	if err := q.need(l.Len); err != nil {
		return err
	}
	if q.taken.Add(1)-q.answered.Load() > q.entries {
		return wire.Fatalf(wire.SequenceError, 0, "the host has more commands under way than the %d of its queue", q.entries)
	}
	pdu := q.In.Bytes()[:l.Len]
	q.In.Skip(l.Len)
	return q.serveCommand((*wire.Command)(pdu[wire.CommonSize:]), pdu[l.DataAt:][:l.DataLen], pdu[l.DataAt+l.DataLen:])
}

// serveCommand serves one command. Its arguments point into the input buffer, and are valid until the next read.
func (q *queue) serveCommand(c *wire.Command, capsule, digest []byte) error {
	t := newTask(q, c.ID())
	data, status := c.Data(capsule)
	switch {
	case !wire.IsIntact(capsule, digest):
		t.status = wire.TransportError
	case status != wire.Success:
		t.status = status
	case q.admitted && q.id != 0 && c.Opcode() != wire.OpFabrics:
		return q.serveIO(t, c, data)
	default:
		return q.serveControl(t, c, data)
	}
	return q.batch.add(t)
}

// lastWordsTimeout is how long a connection that is ending waits for the host to read why.
const lastWordsTimeout = time.Second

// sendFinal sends the waiting answers, and the termination request that an error calls for. It then lets the host close
// first, since closing a socket with unread data resets the connection, which could overtake the answers.
func (q *queue) sendFinal(err error) {
	q.setDeadline(time.Now().Add(lastWordsTimeout))
	_ = q.batch.flush() // the host retries the commands whose answers are lost
	fatal, isFatal := errors.AsType[*wire.Fatal](err)
	if isFatal {
		header := q.In.Bytes()
		_ = q.Out.Write([][]byte{fatal.PDU(header[:min(len(header), max(wire.CommonSize, int(header[wire.FieldHeaderLen])))])})
		if half, ok := q.Socket.(interface{ CloseWrite() error }); ok {
			_ = half.CloseWrite()
		}
	}
	if _, isRefusal := errors.AsType[*refusal](err); isFatal || isRefusal {
		_ = q.In.Discard(2 * wire.MaxTransfer)
	}
}

func (q *queue) log() *slog.Logger {
	log := q.server.opts.Logger.With("remote", q.Remote())
	if q.request.Host != "" {
		log = log.With("host", q.request.Host, "subsystem", q.request.Subsystem, "queue", q.request.Queue)
	}
	return log
}

func (q *queue) logEnd(err error) {
	if cause := context.Cause(q.Context()); cause != nil {
		err = cause
	}
	hungUp := isHangUp(err)
	ordinary := hungUp || errors.Is(err, context.Canceled) || q.Draining() || err == stream.ErrCrowded
	known := q.admitted && !q.controller.isDiscovery()
	if hungUp && !q.admitted && q.controller != nil {
		ordinary, err = false, errors.New("the host has left instead of authenticating: give it --dhchap-secret, and a kernel that supports it")
	}
	if !ordinary && !q.admitted {
		q.server.connects.WithLabelValues("refused").Inc()
	}
	switch {
	case ordinary && known && q.id == 0:
		q.log().Info("NVMe host disconnected")
	case ordinary || !known && !q.server.unadmitted.Allow():
		q.log().Debug("NVMe connection ended", "reason", err)
	case q.admitted:
		q.log().Warn("NVMe host cut off", "reason", err)
	default:
		q.log().Warn("NVMe host refused", "reason", err)
	}
}

func isHangUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
