// Package brpc speaks "baidu_std", the protocol of the RPC library that CurveBS uses.
//
// Requests and answers are frames of the same form. Answers may come in any order, and have the id of
// their call.
//
//	0       4          8          12
//	│"PRPC" │ the size │ the size │ Meta │ message │ payload │
//	│       │ of these │ of Meta  │      │         │         │
//	            └──────────────────►─────────────────────────┘    sizes are big-endian
package brpc

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"
)

const (
	magic    = "PRPC"
	headSize = 12

	maxMeta = 64 << 10
	// maxMessage bounds a message. The largest lists a directory: this allows some 200,000 volumes.
	maxMessage = 32 << 20
	// maxPayload bounds a payload, which is at most a chunk.
	maxPayload = 64 << 20
)

// Codes with which a server refuses a call, in RemoteError.
const (
	CodeNoService  = 1001
	CodeNoMethod   = 1002
	CodeBadRequest = 1003
	// CodeInternal is the first of the codes of a server that fails, stops, or has too many calls.
	CodeInternal = 2001
)

// errProtocol: the peer has sent something that is no frame, or breaks a limit.
var errProtocol = errors.New("not the protocol of CurveBS")

// Method names what a call does.
type Method struct{ Service, Name string }

// sized is a message that states the size of its payload. Other messages have no payload.
type sized interface{ PayloadSize() int }

// RemoteError is the answer of a server that has not served a call.
type RemoteError struct {
	Code int32
	Text string
}

func (e *RemoteError) Error() string { return fmt.Sprintf("code %d, %.200q", e.Code, e.Text) }

// AppendRequest appends the frame of a request to dst, without the payload that must follow. It refuses a payload whose
// size differs from the size that the message states, because such a write aborts every replica of CurveBS.
func AppendRequest(dst []byte, method Method, id int64, message proto.Message, payload []byte) ([]byte, error) {
	stated := 0
	if sized, ok := message.(sized); ok {
		stated = sized.PayloadSize()
	}
	if stated != len(payload) || stated > maxPayload {
		return dst, fmt.Errorf("a request of %s states %d bytes of payload and has %d; they must be equal, and at most %d",
			method.Name, stated, len(payload), maxPayload)
	}
	meta := &Meta{Request: &RequestMeta{Service: &method.Service, Method: &method.Name}, CallId: &id}
	return AppendFrame(dst, meta, message, len(payload))
}

// AppendFrame appends a frame to dst, without the payload that must follow. It checks nothing, so make requests with AppendRequest.
func AppendFrame(dst []byte, meta *Meta, message proto.Message, payloadSize int) ([]byte, error) {
	if payloadSize > 0 {
		meta.PayloadSize = new(int32(payloadSize))
	}
	start := len(dst)
	frame, err := proto.MarshalOptions{}.MarshalAppend(append(dst, magic+"sizemeta"...), meta)
	metaSize := len(frame) - start - headSize
	if err == nil {
		frame, err = proto.MarshalOptions{}.MarshalAppend(frame, message)
	}
	if err != nil {
		return dst, err
	}
	binary.BigEndian.PutUint32(frame[start+4:], uint32(len(frame)-start-headSize+payloadSize))
	binary.BigEndian.PutUint32(frame[start+8:], uint32(metaSize))
	return frame, nil
}

// ReadFrame reads a frame up to its payload, whose size is in meta. The caller reads the payload next, and the message
// is valid until then. A malformed frame gives errProtocol.
func ReadFrame(r *bufio.Reader, meta *Meta) (message []byte, err error) {
	head, err := next(r, headSize)
	if err != nil {
		return nil, err
	}
	size, metaSize := int64(binary.BigEndian.Uint32(head[4:])), int64(binary.BigEndian.Uint32(head[8:]))
	switch {
	case string(head[:4]) != magic:
		return nil, fmt.Errorf("%w: a frame begins with %q", errProtocol, head)
	case metaSize > min(size, maxMeta):
		return nil, fmt.Errorf("%w: a frame of %d bytes has %d bytes of metadata", errProtocol, size, metaSize)
	}
	encoded, err := next(r, int(metaSize))
	if err != nil {
		return nil, err
	}
	if err := proto.Unmarshal(encoded, meta); err != nil {
		return nil, fmt.Errorf("%w: %v", errProtocol, err)
	}
	payloadSize := int64(meta.GetPayloadSize())
	messageSize := size - metaSize - payloadSize
	switch {
	case payloadSize < 0 || payloadSize > maxPayload || messageSize < 0 || messageSize > maxMessage:
		return nil, fmt.Errorf("%w: a frame has %d bytes of message and %d of payload, at most %d and %d are allowed",
			errProtocol, messageSize, payloadSize, maxMessage, maxPayload)
	case meta.GetCompression() != 0:
		return nil, fmt.Errorf("%w: a frame is compressed", errProtocol)
	}
	return next(r, int(messageSize))
}

// next returns the next n bytes, which are valid until r is read again. It takes memory only for bytes that
// have arrived.
func next(r *bufio.Reader, n int) ([]byte, error) {
	if n > r.Size() {
		b, err := io.ReadAll(io.LimitReader(r, int64(n)))
		if err == nil && len(b) < n {
			err = io.ErrUnexpectedEOF
		}
		return b, err
	}
	b, err := r.Peek(n)
	if err == nil {
		_, err = r.Discard(n)
	}
	return b, err
}
