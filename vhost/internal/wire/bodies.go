package wire

// Features of a virtio block device (Virtio 1.2, 5.2.3 and 6), and the two that vhost-user adds.
const (
	FeatureSegMax      = 1 << 2
	FeatureReadOnly    = 1 << 5
	FeatureBlockSize   = 1 << 6
	FeatureFlush       = 1 << 9
	FeatureTopology    = 1 << 10
	FeatureQueues      = 1 << 12
	FeatureDiscard     = 1 << 13
	FeatureWriteZeroes = 1 << 14
	FeatureLogAll      = 1 << 26
	FeatureIndirect    = 1 << 28
	FeatureEventIndex  = 1 << 29
	FeatureProtocol    = 1 << 30
	FeatureVersion1    = 1 << 32
	FeatureIOMMU       = 1 << 33
	FeaturePackedRing  = 1 << 34
)

// Features of the protocol.
const (
	ProtocolQueues      = 1 << 0
	ProtocolLog         = 1 << 1
	ProtocolReplyAck    = 1 << 3
	ProtocolBackendReq  = 1 << 5
	ProtocolConfig      = 1 << 9
	ProtocolInflight    = 1 << 12
	ProtocolMemSlots    = 1 << 15
	ProtocolDeviceState = 1 << 19
)

// VringState is one number about a queue: its size, its position, or whether it is enabled.
type VringState struct{ Index, Number uint32 }

// VringAddr says where the three parts of a queue are in the client's process. If Flags has VringLog, writes to the
// used ring must be logged as writes to the guest address Log.
type VringAddr struct {
	Index, Flags           uint32
	Desc, Used, Avail, Log uint64
}

// VringLog is the flag of VringAddr.
const VringLog = 1

// VringFile is the body of SetVringKick, SetVringCall and SetVringErr. None is 1 if there is no file descriptor.
type VringFile struct {
	Index, None uint8
	_           [6]byte
}

// Region is a part of the guest's memory: where it is for the guest, for the client's process, and in its file.
type Region struct{ Guest, Size, Client, Offset uint64 }

// MemTable is the start of SetMemTable, which Count regions follow.
type MemTable struct{ Count, _ uint32 }

// MemSlot is the body of AddMemReg and RemMemReg.
type MemSlot struct {
	_ uint64
	Region
}

// NoStateFile is the reply to SetDeviceStateFD by which a server accepts the client's descriptor.
const NoStateFile = 1 << 8

// Log is the body of SetLogBase.
type Log struct{ Size, Offset uint64 }

// Inflight describes the in-flight area. Clients may add four bytes of padding.
type Inflight struct {
	Size, Offset      uint64
	Queues, QueueSize uint16
}

// ConfigRange is the start of GetConfig and of its reply, which Size bytes of the configuration follow.
type ConfigRange struct{ Offset, Size, Flags uint32 }

// BlockConfig is the configuration space of a virtio block device (Virtio 1.2, 5.2.4).
type BlockConfig struct {
	Sectors                                          uint64
	SizeMax, SegMax, _, BlockSize                    uint32
	PhysicalBlockExp, _                              uint8
	MinIOBlocks                                      uint16
	OptimalIOBlocks                                  uint32
	Writeback, _                                     uint8
	Queues                                           uint16
	MaxDiscardSectors, MaxDiscards, DiscardAlignment uint32
	MaxZeroSectors, MaxZeroes                        uint32
	ZeroesMayUnmap                                   uint8
}

// Types, status codes and sizes of block requests (Virtio 1.2, 5.2.6).
const (
	TypeRead        = 0
	TypeWrite       = 1
	TypeFlush       = 4
	TypeGetID       = 8
	TypeDiscard     = 11
	TypeWriteZeroes = 13

	StatusOK          = 0
	StatusIOError     = 1
	StatusUnsupported = 2

	// FlagUnmap lets a write of zeroes free the space.
	FlagUnmap = 1

	SectorSize        = 512
	RequestHeaderSize = 16
	RangeSize         = 16
	SerialSize        = 20
)

// Flags and the size of a descriptor (Virtio 1.2, 2.7.5).
const (
	DescNext     = 1
	DescWrite    = 2
	DescIndirect = 4
	DescSize     = 16
)
