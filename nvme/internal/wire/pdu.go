// Package wire has the formats of NVMe 1.4 over Fabrics 1.1 and of the TCP transport 1.0. It does no IO.
package wire

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
)

var le = binary.LittleEndian

// Type is the kind of a protocol data unit (PDU).
type Type uint8

// The types of PDUs. H2C is from the host to the controller, and C2H the reverse.
const (
	ICReq       Type = 0
	ICResp      Type = 1
	H2CTermReq  Type = 2
	C2HTermReq  Type = 3
	CapsuleCmd  Type = 4
	CapsuleResp Type = 5
	H2CData     Type = 6
	C2HData     Type = 7
	R2T         Type = 9
)

// The flags of a PDU.
const (
	FlagHeaderDigest = 1 << iota
	FlagDataDigest
	FlagLast
)

// Sizes in bytes.
const (
	CommonSize = 8
	DigestSize = 4
	// InitSize is that of an ICReq and an ICResp, and ShortSize that of the other headers without a command.
	InitSize  = 128
	ShortSize = 24
	// MaxInCapsule bounds the data that comes with a command, and MaxTransfer all data of one.
	MaxInCapsule = 16 << 10
	MaxTransfer  = 1 << 20
	// MaxFront bounds what precedes the data in a C2HData.
	MaxFront = 128
)

// Offsets of fields in a header, by which a Fatal names them.
const (
	FieldType       = 0
	FieldFlags      = 1
	FieldHeaderLen  = 2
	FieldDataAt     = 3
	FieldLen        = 4
	FieldCommandID  = 8
	FieldTag        = 10
	FieldOffset     = 12
	FieldDataLen    = 16
	fieldVersion    = 8
	fieldAlignment  = 10
	fieldDigests    = 11
	fieldMaxH2CData = 12
)

// FatalStatus says why a connection is terminated.
type FatalStatus uint16

// The values of FatalStatus.
const (
	InvalidHeader FatalStatus = 1 + iota
	SequenceError
	HeaderDigestError
	OutOfRange
	LimitExceeded
	Unsupported
)

// Fatal is a violation of the transport protocol, which ends the connection with a C2HTermReq.
type Fatal struct {
	Status FatalStatus
	// Info is the offset of the wrong field, or the wrong digest.
	Info   uint32
	Reason string
}

func (f *Fatal) Error() string { return f.Reason }

// Fatalf returns a *Fatal.
func Fatalf(status FatalStatus, info uint32, format string, args ...any) error {
	return &Fatal{status, info, fmt.Sprintf(format, args...)}
}

// PDU returns the C2HTermReq, which quotes the header that caused it.
func (f *Fatal) PDU(header []byte) []byte {
	b := append(make([]byte, ShortSize), header[:min(len(header), InitSize)]...)
	b[FieldType], b[FieldHeaderLen] = byte(C2HTermReq), ShortSize
	le.PutUint32(b[FieldLen:], uint32(len(b)))
	le.PutUint16(b[CommonSize:], uint16(f.Status))
	le.PutUint32(b[CommonSize+2:], f.Info)
	return b
}

// Framing is what the two ends of a connection have agreed on.
type Framing struct {
	HeaderDigest, DataDigest bool
	// Alignment is that of the data for the host, in units of 4 bytes, minus one.
	Alignment uint8
}

// DecodeICReq reads the first PDU of a connection, which has InitSize bytes.
func DecodeICReq(b []byte) (Framing, error) {
	switch version := le.Uint16(b[fieldVersion:]); {
	case version != 0:
		return Framing{}, Fatalf(Unsupported, fieldVersion, "the host asks for PDU format %d, and only 0 is supported", version)
	case b[fieldAlignment] >= MaxFront/4:
		return Framing{}, Fatalf(InvalidHeader, fieldAlignment, "the host asks for an alignment above %d bytes", MaxFront)
	}
	return Framing{b[fieldDigests]&FlagHeaderDigest != 0, b[fieldDigests]&FlagDataDigest != 0, b[fieldAlignment]}, nil
}

// Init returns an ICReq or an ICResp.
func (f Framing) Init(t Type) []byte {
	b := make([]byte, InitSize)
	b[FieldType], b[FieldHeaderLen], b[FieldLen], b[fieldDigests] = byte(t), InitSize, InitSize, f.digestFlags(true)
	if t == ICReq {
		b[fieldAlignment] = f.Alignment
	} else {
		le.PutUint32(b[fieldMaxH2CData:], MaxTransfer)
	}
	return b
}

func (f Framing) digestFlags(hasData bool) (flags byte) {
	if f.HeaderDigest {
		flags = FlagHeaderDigest
	}
	if f.DataDigest && hasData {
		flags |= FlagDataDigest
	}
	return flags
}

// Layout says where the parts of a PDU are. The header has HeaderLen bytes without its digest, and the PDU has Len.
type Layout struct {
	Type                            Type
	Last                            bool
	HeaderLen, DataAt, DataLen, Len int
}

// DecodeLayout checks the first CommonSize bytes of a PDU from a host.
func (f Framing) DecodeLayout(b []byte) (Layout, error) {
	l := Layout{Type: Type(b[FieldType]), Last: b[FieldFlags]&FlagLast != 0, HeaderLen: ShortSize, Len: int(le.Uint32(b[FieldLen:]))}
	most := 0
	switch l.Type {
	case CapsuleCmd:
		l.HeaderLen, most = CommonSize+CommandSize, MaxInCapsule
	case H2CData:
		most = MaxTransfer
	case ICReq:
		l.HeaderLen, f = InitSize, Framing{}
	case H2CTermReq: // the connection ends whatever follows
		return l, nil
	default:
		return l, Fatalf(InvalidHeader, FieldType, "a PDU has the type %#x, which no NVMe/TCP host without TLS sends", b[FieldType])
	}
	l.DataAt = l.HeaderLen
	if f.HeaderDigest {
		l.DataAt += DigestSize
	}
	switch hasData := l.Len > l.DataAt; {
	case int(b[FieldHeaderLen]) != l.HeaderLen:
		return l, Fatalf(InvalidHeader, FieldHeaderLen, "a header has %d bytes instead of %d", b[FieldHeaderLen], l.HeaderLen)
	case l.Len < l.DataAt || hasData && most == 0:
		return l, Fatalf(InvalidHeader, FieldLen, "a PDU has %d bytes, and its header %d", l.Len, l.DataAt)
	case b[FieldFlags]&(FlagHeaderDigest|FlagDataDigest) != f.digestFlags(hasData):
		return l, Fatalf(InvalidHeader, FieldFlags, "a PDU does not have the digests that were agreed")
	case !hasData:
		return l, nil
	case int(b[FieldDataAt]) < l.DataAt || b[FieldDataAt]%4 != 0:
		return l, Fatalf(InvalidHeader, FieldDataAt, "the data of a PDU begins at byte %d", b[FieldDataAt])
	}
	l.DataAt = int(b[FieldDataAt])
	l.DataLen = l.Len - l.DataAt
	if f.DataDigest {
		l.DataLen -= DigestSize
	}
	switch {
	case l.DataLen <= 0:
		return l, Fatalf(InvalidHeader, FieldLen, "a PDU ends before its data")
	case l.DataLen > most:
		return l, Fatalf(LimitExceeded, 0, "a PDU has %d bytes of data, and may have %d", l.DataLen, most)
	}
	return l, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// CheckHeader verifies the digest behind a header of n bytes.
func (f Framing) CheckHeader(pdu []byte, n int) error {
	if f.HeaderDigest && le.Uint32(pdu[n:]) != crc32.Checksum(pdu[:n], castagnoli) {
		return Fatalf(HeaderDigestError, le.Uint32(pdu[n:]), "a header digest is wrong: check the network")
	}
	return nil
}

// IsIntact verifies data with the digest behind it, which is empty if there is none.
func IsIntact(data, digest []byte) bool {
	return len(digest) == 0 || le.Uint32(digest) == crc32.Checksum(data, castagnoli)
}

// AppendHeader appends all that precedes the n bytes of data of a PDU. specific is the header without its common part.
func (f Framing) AppendHeader(b []byte, t Type, flags byte, specific []byte, n int) []byte {
	start, headerLen := len(b), CommonSize+len(specific)
	front, dataAt := headerLen, 0
	if f.HeaderDigest {
		front += DigestSize
	}
	length := front
	if n > 0 {
		align := 4 * (int(f.Alignment) + 1)
		dataAt = (front + align - 1) / align * align
		length = dataAt + n
		if f.DataDigest {
			length += DigestSize
		}
	}
	b = append(b, byte(t), flags|f.digestFlags(n > 0), byte(headerLen), byte(dataAt))
	b = append(le.AppendUint32(b, uint32(length)), specific...)
	if f.HeaderDigest {
		b = le.AppendUint32(b, crc32.Checksum(b[start:], castagnoli))
	}
	return append(b, make([]byte, max(dataAt-front, 0))...)
}

// AppendDigest appends what follows the data of a PDU.
func (f Framing) AppendDigest(b, data []byte) []byte {
	if !f.DataDigest || len(data) == 0 {
		return b
	}
	return le.AppendUint32(b, crc32.Checksum(data, castagnoli))
}

// Transfer is the header of an H2CData, a C2HData or an R2T: a range of the data of a command.
type Transfer struct {
	CommandID, Tag uint16
	Offset, Len    int64
}

// DecodeTransfer reads the first ShortSize bytes of such a PDU.
func DecodeTransfer(b []byte) Transfer {
	return Transfer{le.Uint16(b[FieldCommandID:]), le.Uint16(b[FieldTag:]), int64(le.Uint32(b[FieldOffset:])), int64(le.Uint32(b[FieldDataLen:]))}
}

// AppendTransfer appends such a header.
func (f Framing) AppendTransfer(b []byte, t Type, flags byte, x Transfer) []byte {
	var specific [ShortSize - CommonSize]byte
	le.PutUint16(specific[0:], x.CommandID)
	le.PutUint16(specific[2:], x.Tag)
	le.PutUint32(specific[4:], uint32(x.Offset))
	le.PutUint32(specific[8:], uint32(x.Len))
	if t == R2T {
		x.Len = 0
	}
	return f.AppendHeader(b, t, flags, specific[:], int(x.Len))
}

// Completion is the outcome of a command.
type Completion struct {
	Result uint64
	// Head tells the host how far its submission queue was read.
	Head, Queue, CommandID uint16
	Status                 Status
}

// AppendCompletion appends a CapsuleResp.
func (f Framing) AppendCompletion(b []byte, c Completion) []byte {
	var specific [ShortSize - CommonSize]byte
	le.PutUint64(specific[0:], c.Result)
	le.PutUint16(specific[8:], c.Head)
	le.PutUint16(specific[10:], c.Queue)
	le.PutUint16(specific[12:], c.CommandID)
	le.PutUint16(specific[14:], uint16(c.Status)<<1)
	return f.AppendHeader(b, CapsuleResp, 0, specific[:], 0)
}
