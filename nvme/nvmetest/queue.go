package nvmetest

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

// Queue is one connection.
type Queue struct {
	net.Conn
	framing wire.Framing
	in      *bufio.Reader
	out     []byte
	header  [256]byte
	// sent has the data of the commands that are under way, by their ids.
	sent map[uint16][]byte
}

// Append appends the PDU of a command.
func (c Command) Append(b []byte, f wire.Framing, id uint16) []byte {
	entry, capsule := wire.Command{0: c.Opcode, 1: 0x40, 39: wire.ByTransport}, []byte(nil)
	le.PutUint16(entry[2:], id)
	le.PutUint32(entry[4:], c.Namespace)
	le.PutUint32(entry[32:], uint32(len(c.Data)))
	for i, dword := range c.Dwords {
		le.PutUint32(entry[40+4*i:], dword)
	}
	if entry.SendsData() && len(c.Data) > 0 && len(c.Data) <= wire.MaxInCapsule {
		entry[39], capsule = wire.InCapsule, c.Data
	}
	return f.AppendDigest(append(f.AppendHeader(b, wire.CapsuleCmd, 0, entry[:], len(capsule)), capsule...), capsule)
}

// Add adds a command to those that Flush sends, or Await before it waits.
func (q *Queue) Add(id uint16, c Command) { q.out, q.sent[id] = c.Append(q.out, q.framing, id), c.Data }

// Flush sends the commands that were added.
func (q *Queue) Flush() (err error) {
	if len(q.out) > 0 {
		_, err = q.Write(q.out)
		q.out = q.out[:0]
	}
	return err
}

// Do runs a command on a queue that expects no other completion.
func (q *Queue) Do(c Command) (result uint64, err error) {
	q.Add(0, c)
	_, result, err = q.Await()
	return result, err
}

// Await transfers data until a command is complete. Its error is a Failure, or ends the connection.
func (q *Queue) Await() (id uint16, result uint64, err error) {
	for err == nil {
		var h []byte
		if h, err = q.readHeader(); err != nil {
			break
		}
		switch kind := wire.Type(h[wire.FieldType]); kind {
		case wire.CapsuleResp:
			c := decodeCompletion(h)
			delete(q.sent, c.CommandID)
			if c.Status != wire.Success {
				err = Failure(c.Status)
			}
			return c.CommandID, c.Result, err
		case wire.C2HTermReq:
			err = &wire.Fatal{Status: wire.FatalStatus(le.Uint16(h[8:])), Info: le.Uint32(h[10:]), Reason: "terminated"}
		default:
			err = q.transfer(kind, wire.DecodeTransfer(h))
		}
	}
	return 0, 0, err
}

// readHeader returns all that precedes the data of the next PDU.
func (q *Queue) readHeader() (h []byte, err error) {
	if q.in.Buffered() == 0 {
		err = q.Flush()
	}
	if err == nil {
		h, err = q.in.Peek(wire.CommonSize)
	}
	if err != nil {
		return nil, err
	}
	length, hasDigest := int(h[wire.FieldHeaderLen]), wire.Type(h[wire.FieldType]) > wire.C2HTermReq
	h = q.header[:max(int(h[wire.FieldDataAt]), length+wire.DigestSize*int(h[wire.FieldFlags]&wire.FlagHeaderDigest))]
	if _, err = io.ReadFull(q.in, h); err == nil && hasDigest {
		err = q.framing.CheckHeader(h, length)
	}
	return h, err
}

func (q *Queue) transfer(kind wire.Type, x wire.Transfer) (err error) {
	data := q.sent[x.CommandID]
	if x.Offset+x.Len > int64(len(data)) {
		return fmt.Errorf("a PDU of type %d is about %+v", kind, x)
	}
	data = data[x.Offset:][:x.Len]
	if kind == wire.R2T {
		pieces := net.Buffers{q.framing.AppendTransfer(q.out, wire.H2CData, wire.FlagLast, x), data, q.framing.AppendDigest(nil, data)}
		q.out = q.out[:0]
		_, err = pieces.WriteTo(q.Conn)
		return err
	}
	if _, err = io.ReadFull(q.in, data); err == nil && q.framing.DataDigest {
		digest := q.header[:wire.DigestSize]
		if _, err = io.ReadFull(q.in, digest); err == nil && !wire.IsIntact(data, digest) {
			err = errors.New("a data digest is wrong")
		}
	}
	return err
}

// decodeCompletion reads the first wire.ShortSize bytes of a CapsuleResp.
func decodeCompletion(b []byte) wire.Completion {
	le := binary.LittleEndian
	return wire.Completion{
		Result: le.Uint64(b[8:]), Head: le.Uint16(b[16:]), Queue: le.Uint16(b[18:]), CommandID: le.Uint16(b[20:]),
		Status: wire.Status(le.Uint16(b[22:]) >> 1),
	}
}
