// Package forward carries requests and their replies between two gateways. It does not interpret them; package multipath
// does.
//
// A Link is one connection, on which both sides send frames. The side that has dialled wraps it in a Client, which
// matches replies with calls. Payload is read directly into the memory of its command, and sent from there.
package forward

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
)

var le = binary.LittleEndian

// Limits of one frame, in bytes.
const (
	MaxHead = 512
	MaxData = 4 << 20
)

// headerSize is the length of the fixed part of a frame. Head and data follow it.
//
//	0      1         2            4            8      12     16   24      32
//	| kind | outcome | head bytes | data bytes | room | lane | id | stamp |
const headerSize = 32

// Kind says what a request asks for, and Outcome how it has ended.
type (
	Kind    uint8
	Outcome uint8
)

// Frame is a request or a reply.
type Frame struct {
	Kind    Kind
	Outcome Outcome
	// Len is the length of the data. Room, in a request, is the most data that the reply may have.
	Len, Room int64
	// Lane is the id that the owner has given to the lane of a command.
	Lane uint32
	// ID is the same in a request and its reply. ChangeNumber carries a change number of the owner.
	ID, ChangeNumber uint64
	// Head has the few bytes that describe a command or its result.
	Head []byte
	// Data has at least Len bytes in a frame that is sent.
	Data [][]byte
}

// ErrMalformed ends a link whose peer breaks the protocol.
var ErrMalformed = errors.New("the other gateway has sent a malformed frame")

// appendFront appends all that precedes the data.
func (f *Frame) appendFront(b []byte) []byte {
	b = le.AppendUint16(append(b, byte(f.Kind), byte(f.Outcome)), uint16(len(f.Head)))
	b = le.AppendUint32(le.AppendUint32(le.AppendUint32(b, uint32(f.Len)), uint32(f.Room)), f.Lane)
	return append(le.AppendUint64(le.AppendUint64(b, f.ID), f.ChangeNumber), f.Head...)
}

// readFront reads all that precedes the data. The head of the frame lies in buf.
func readFront(in io.Reader, buf *[MaxHead]byte) (Frame, error) {
	if _, err := io.ReadFull(in, buf[:headerSize]); err != nil {
		return Frame{}, err
	}
	head := int(le.Uint16(buf[2:]))
	f := Frame{
		Kind: Kind(buf[0]), Outcome: Outcome(buf[1]), Len: int64(le.Uint32(buf[4:])), Room: int64(le.Uint32(buf[8:])),
		Lane: le.Uint32(buf[12:]), ID: le.Uint64(buf[16:]), ChangeNumber: le.Uint64(buf[24:]),
	}
	if head > MaxHead || f.Len > MaxData || f.Room > MaxData {
		return Frame{}, fmt.Errorf("%w: it has a head of %d bytes and %d of data, and asks for %d", ErrMalformed, head, f.Len, f.Room)
	}
	f.Head = buf[:head]
	_, err := io.ReadFull(in, f.Head)
	return f, err
}

// Length adds up the lengths of slices.
func Length(data [][]byte) (n int64) {
	for _, b := range data {
		n += int64(len(b))
	}
	return n
}

// prefix yields the parts of data that make up its first n bytes.
func prefix(data [][]byte, n int64) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for _, b := range data {
			b = b[:min(int64(len(b)), n)]
			if len(b) > 0 && !yield(b) {
				return
			}
			n -= int64(len(b))
		}
	}
}
