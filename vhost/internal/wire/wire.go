// Package wire reads and writes the messages of the vhost-user protocol.
//
//	0      4       8      12
//	| kind | flags | size | body of size bytes |
//
// Numbers are little-endian. File descriptors come with the first byte, as SCM_RIGHTS.
package wire

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"

	"golang.org/x/sys/unix"
)

// Kind is what a message asks for.
type Kind uint32

// The kinds that a client may send.
const (
	GetFeatures         Kind = 1
	SetFeatures         Kind = 2
	SetOwner            Kind = 3
	ResetOwner          Kind = 4
	SetMemTable         Kind = 5
	SetLogBase          Kind = 6
	SetLogFD            Kind = 7
	SetVringNum         Kind = 8
	SetVringAddr        Kind = 9
	SetVringBase        Kind = 10
	GetVringBase        Kind = 11
	SetVringKick        Kind = 12
	SetVringCall        Kind = 13
	SetVringErr         Kind = 14
	GetProtocolFeatures Kind = 15
	SetProtocolFeatures Kind = 16
	GetQueueNum         Kind = 17
	SetVringEnable      Kind = 18
	SetBackendReqFD     Kind = 21
	GetConfig           Kind = 24
	SetConfig           Kind = 25
	GetInflightFD       Kind = 31
	SetInflightFD       Kind = 32
	GetMaxMemSlots      Kind = 36
	AddMemReg           Kind = 37
	RemMemReg           Kind = 38
	SetDeviceStateFD    Kind = 42
	CheckDeviceState    Kind = 43
)

// ConfigChanged is the message by which a server announces a new size, on the socket of SetBackendReqFD.
const ConfigChanged Kind = 2

// Flags of a message.
const (
	FlagReply     = 1 << 2
	FlagNeedReply = 1 << 3

	version, versionMask = 1, 3
)

// Limits of a message.
const (
	HeaderSize = 12
	MaxBody    = 4096
	MaxFiles   = 8
)

// Message is a request or a reply. The caller of Read must close it.
type Message struct {
	Kind  Kind
	Flags uint32
	Body  []byte
	Files []int
}

// Read returns the next message, or io.EOF if the connection ends before it.
func Read(conn *net.UnixConn) (m Message, err error) {
	defer func() {
		if err != nil {
			m.Close()
		}
	}()
	var header [HeaderSize]byte
	rights := make([]byte, unix.CmsgSpace(4*MaxFiles))
	n, rightsLen, flags, _, err := conn.ReadMsgUnix(header[:], rights)
	if err != nil {
		return m, err
	}
	controls, _ := unix.ParseSocketControlMessage(rights[:rightsLen]) // the kernel has written them
	for _, c := range controls {
		files, _ := unix.ParseUnixRights(&c)
		m.Files = append(m.Files, files...)
	}
	if flags&unix.MSG_CTRUNC != 0 {
		return m, fmt.Errorf("a message has more than %d file descriptors, or the gateway has too many files open", MaxFiles)
	}
	if _, err := io.ReadFull(conn, header[n:]); err != nil {
		return m, err
	}
	le := binary.LittleEndian
	m.Kind, m.Flags = Kind(le.Uint32(header[:])), le.Uint32(header[4:])
	size := le.Uint32(header[8:])
	if m.Flags&versionMask != version || size > MaxBody {
		return m, fmt.Errorf("the bytes %x begin no vhost-user message: this socket is only for vhost-user-blk devices", header)
	}
	m.Body = make([]byte, size)
	_, err = io.ReadFull(conn, m.Body)
	return m, err
}

// Encode returns the message without its file descriptors.
func (m Message) Encode() []byte {
	return append(Body(m.Kind, m.Flags|version, uint32(len(m.Body))), m.Body...)
}

func (m Message) rights() []byte {
	if len(m.Files) == 0 {
		return nil
	}
	return unix.UnixRights(m.Files...)
}

// Write sends the message. Its file descriptors stay open.
func (m Message) Write(conn *net.UnixConn) error {
	_, _, err := conn.WriteMsgUnix(m.Encode(), m.rights(), nil)
	return err
}

// WriteNow is Write without waiting. A unix socket takes so short a message whole or not at all.
func (m Message) WriteNow(fd int) error {
	return unix.Sendmsg(fd, m.Encode(), m.rights(), nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
}

// TakeFile returns the only file descriptor of the message, which Close then leaves open.
func (m *Message) TakeFile() (int, error) {
	if len(m.Files) != 1 {
		return -1, fmt.Errorf("it has %d file descriptors instead of one", len(m.Files))
	}
	fd := m.Files[0]
	m.Files = nil
	return fd, nil
}

// Close closes the file descriptors of the message.
func (m *Message) Close() {
	for _, fd := range m.Files {
		_ = unix.Close(fd)
	}
	m.Files = nil
}

// Body encodes values of a fixed size one after the other.
func Body(values ...any) (body []byte) {
	for _, v := range values {
		var err error
		if body, err = binary.Append(body, binary.LittleEndian, v); err != nil {
			panic(err)
		}
	}
	return body
}

// Decode returns the value at the start of a body.
func Decode[T any](body []byte) (value T, err error) {
	if _, err := binary.Decode(body, binary.LittleEndian, &value); err != nil {
		return value, fmt.Errorf("it has %d bytes instead of %d", len(body), binary.Size(value))
	}
	return value, nil
}
