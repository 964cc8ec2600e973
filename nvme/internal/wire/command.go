package wire

import "bytes"

// CommandSize is that of a submission queue entry.
const CommandSize = 64

// Command is a submission queue entry.
type Command [CommandSize]byte

// The opcodes of IO commands.
const (
	OpFlush       = 0x00
	OpWrite       = 0x01
	OpRead        = 0x02
	OpWriteZeroes = 0x08
	OpDataset     = 0x09
)

// The opcodes of admin commands. OpFabrics is valid on all queues.
const (
	OpGetLog      = 0x02
	OpIdentify    = 0x06
	OpAbort       = 0x08
	OpSetFeatures = 0x09
	OpGetFeatures = 0x0a
	OpEvent       = 0x0c
	OpKeepAlive   = 0x18
	OpFabrics     = 0x7f
)

// The types of fabrics commands.
const (
	FabricsSet         = 0
	FabricsConnect     = 1
	FabricsGet         = 4
	FabricsAuthSend    = 5
	FabricsAuthReceive = 6
)

// The properties of a controller.
const (
	PropertyCapabilities = 0x00
	PropertyVersion      = 0x08
	PropertyConfig       = 0x14
	PropertyStatus       = 0x1c
)

// Bits of IO commands. FUA and Deallocate are in dword 12, and DatasetDeallocate is in dword 11.
const (
	FUA               = 1 << 30
	Deallocate        = 1 << 25
	DatasetDeallocate = 1 << 2
)

// The descriptor of a command's data says whether that is in the capsule, or travels in PDUs of its own.
const (
	InCapsule   = 0x01
	ByTransport = 0x5a
)

// AllNamespaces stands for every namespace in a command.
const AllNamespaces = 0xffffffff

// These methods return the fields of a command. Dword and Qword take the number of a 32-bit word, as the
// specification counts them.

func (c *Command) Opcode() byte       { return c[0] }
func (c *Command) isFused() bool      { return c[1]&3 != 0 }
func (c *Command) ID() uint16         { return le.Uint16(c[2:]) }
func (c *Command) Namespace() uint32  { return c.Dword(1) }
func (c *Command) FabricsType() byte  { return c[4] }
func (c *Command) DataLen() int64     { return int64(c.Dword(8)) }
func (c *Command) Descriptor() byte   { return c[39] }
func (c *Command) Dword(n int) uint32 { return le.Uint32(c[4*n:]) }
func (c *Command) Qword(n int) uint64 { return le.Uint64(c[4*n:]) }

// SendsData says whether the command's data, if it has any, comes from the host.
func (c *Command) SendsData() bool {
	if c.Opcode() == OpFabrics {
		return c.FabricsType()&1 != 0
	}
	return c.Opcode()&1 != 0
}

// Data checks the descriptor of the command, and returns the part of its capsule's data that it names.
func (c *Command) Data(capsule []byte) ([]byte, Status) {
	switch offset := c.Qword(6); {
	case c.isFused() || c.DataLen() > MaxTransfer:
		return nil, InvalidField
	case len(capsule) == 0 && (c.DataLen() == 0 || c.Descriptor() == ByTransport):
		return nil, Success
	case c.Descriptor() != InCapsule || !c.SendsData():
		return nil, InvalidDescriptor
	case offset > uint64(len(capsule)):
		return nil, InvalidOffset
	case c.DataLen() > int64(len(capsule[offset:])):
		return nil, InvalidLength
	default:
		return capsule[offset:][:c.DataLen()], Success
	}
}

// Status is that of a completion: its code, the type of the code, and NoRetry.
type Status uint16

// NoRetry says that the command would fail again. Linux gives a controller up for good if its Connect gets that.
const NoRetry Status = 0x4000

// The statuses that the target uses.
const (
	Success           Status = 0
	InvalidOpcode            = 0x001 | NoRetry
	InvalidField             = 0x002 | NoRetry
	InvalidNamespace         = 0x00b | NoRetry
	OutOfSequence            = 0x00c | NoRetry
	InvalidLength            = 0x00f | NoRetry
	InvalidDescriptor        = 0x011 | NoRetry
	InvalidOffset            = 0x016 | NoRetry
	WriteProtected           = 0x020 | NoRetry
	TransportError    Status = 0x022
	LBAOutOfRange            = 0x080 | NoRetry
	CapacityExceeded         = 0x081 | NoRetry
	TooManyEvents            = 0x105 | NoRetry
	InvalidLogPage           = 0x109 | NoRetry
	NotSaveable              = 0x10d | NoRetry
	NotChangeable            = 0x10e | NoRetry
	ConnectFormat            = 0x180 | NoRetry
	ConnectBusy       Status = 0x181
	ConnectInvalid           = 0x182 | NoRetry
	ConnectHost              = 0x184 | NoRetry
	AuthRequired             = 0x191 | NoRetry
	WriteFault               = 0x280 | NoRetry
	ReadError                = 0x281 | NoRetry
	AccessDenied             = 0x286 | NoRetry
	PathError         Status = 0x300
	Inaccessible      Status = 0x302
)

// Connect is the first command of a queue, with its data.
type Connect struct {
	Queue, Controller uint16
	// Entries is the size of the queue.
	Entries         int
	KeepAliveMillis uint32
	HostID          [16]byte
	Subsystem, Host string
}

const (
	// ConnectSize is that of the data of a Connect.
	ConnectSize = 1024
	// AnyController asks for a new controller.
	AnyController = 0xffff
	// MustAuthenticate is a bit in the result of a Connect, beside the id of the controller.
	MustAuthenticate = 1 << 17
	// AuthProtocol is dword 10 of the commands that carry DH-HMAC-CHAP.
	AuthProtocol = 0xe9010100
)

// These results of ConnectInvalid name the wrong field by its offset. Bit 16 says that it is in the data.
const (
	WrongQueue      = 42
	WrongEntries    = 44
	WrongHostID     = 1 << 16
	WrongController = 1<<16 | 16
	WrongSubsystem  = 1<<16 | 256
	WrongHost       = 1<<16 | 512
)

// DecodeConnect does not check the values of the fields.
func DecodeConnect(c *Command, data []byte) (Connect, Status) {
	switch {
	case len(data) != ConnectSize:
		return Connect{}, InvalidLength
	case uint16(c.Dword(10)) != 0:
		return Connect{}, ConnectFormat
	}
	subsystem, _, _ := bytes.Cut(data[256:512], []byte{0})
	host, _, _ := bytes.Cut(data[512:768], []byte{0})
	return Connect{
		Queue: uint16(c.Dword(10) >> 16), Entries: int(uint16(c.Dword(11))) + 1, KeepAliveMillis: c.Dword(12),
		HostID: [16]byte(data), Controller: le.Uint16(data[16:]), Subsystem: string(subsystem), Host: string(host),
	}, Success
}

// RangeSize is that of an entry in the data of Dataset Management.
const RangeSize = 16

// DecodeRange reads such an entry.
func DecodeRange(b []byte) (first, blocks uint64) { return le.Uint64(b[8:]), uint64(le.Uint32(b[4:])) }
