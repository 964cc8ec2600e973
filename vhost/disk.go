package vhost

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"math/bits"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

const (
	// maxQueues is all that the protocol can name. QEMU asks for one queue for each virtual CPU.
	maxQueues = 256
	// maxSegments fills QEMU's default queue of 128 entries, together with the header and the status.
	maxSegments = 126
	// maxRangeSectors bounds a discard and a write of zeroes: 2 GiB.
	maxRangeSectors = 1 << 22
	// discardAlignment is a hint: smaller discards are served too. Windows 11 fails to trim a disk that names 4 KiB, and
	// QEMU has no option that could change the value for this device.
	discardAlignment = 32 << 10

	// protocolFeatures are offered to every client. offersSlots decides about memory slots.
	protocolFeatures = wire.ProtocolQueues | wire.ProtocolLog | wire.ProtocolReplyAck | wire.ProtocolBackendReq |
		wire.ProtocolConfig | wire.ProtocolInflight | wire.ProtocolDeviceState
)

// Disk says how guests see a volume.
type Disk struct {
	// Volume is the name of a volume or a snapshot.
	Volume string
	// Granted, if set, returns the id that the volume must have. It is called whenever a client needs the volume.
	Granted  func(context.Context) backend.VolumeID
	ReadOnly bool
	// BlockSize is the logical block size: 512, the default, or 4096.
	BlockSize int64
	// Serial has up to 20 characters. The default is that of DefaultSerial.
	Serial string
	// Shared lets several guests run on the disk at once, as a cluster file system needs it.
	Shared bool
}

// DefaultSerial returns the serial number for the gateway.Handle.Identity of a volume, so all gateways give the same.
func DefaultSerial(identity string) string {
	return fmt.Sprintf("%.*x", wire.SerialSize/2, sha256.Sum256([]byte(identity)))
}

// Check returns backend.ErrInvalid for settings that a guest could not use.
func (d Disk) Check() error {
	switch {
	case d.BlockSize != 0 && d.BlockSize != wire.SectorSize && d.BlockSize != backend.ChecksumBlock:
		return fmt.Errorf("%w: a block size of %d: give 512 or 4096", backend.ErrInvalid, d.BlockSize)
	case len(d.Serial) > wire.SerialSize || strings.ContainsFunc(d.Serial, func(r rune) bool { return r <= ' ' || r > '~' }):
		return fmt.Errorf("%w: the serial number %.50q: give up to %d characters of ASCII, without spaces", backend.ErrInvalid, d.Serial, wire.SerialSize)
	}
	return nil
}

// features do not depend on the open volume, because a guest that reconnects must get them at once.
func (d Disk) features(traits backend.Traits) uint64 {
	all := uint64(wire.FeatureSegMax | wire.FeatureBlockSize | wire.FeatureFlush | wire.FeatureTopology | wire.FeatureQueues |
		wire.FeatureLogAll | wire.FeatureIndirect | wire.FeatureEventIndex | wire.FeatureProtocol | wire.FeatureVersion1)
	switch {
	case d.ReadOnly:
		return all | wire.FeatureReadOnly
	case traits.NoTrim:
		return all | wire.FeatureWriteZeroes
	}
	return all | wire.FeatureWriteZeroes | wire.FeatureDiscard
}

// sectors is the capacity of the disk. A volume serves its last block whole, even if its size ends within that.
func (d Disk) sectors(info gateway.Info) uint64 {
	block := cmp.Or(d.BlockSize, wire.SectorSize)
	return uint64((info.Size + block - 1) / block * block / wire.SectorSize)
}

func (d Disk) config(info gateway.Info) wire.BlockConfig {
	block := cmp.Or(d.BlockSize, wire.SectorSize)
	perPhysical := uint(backend.ChecksumBlock / block)
	c := wire.BlockConfig{
		Sectors: d.sectors(info), SegMax: maxSegments, BlockSize: uint32(block), Writeback: 1, Queues: maxQueues,
		PhysicalBlockExp: uint8(bits.TrailingZeros(perPhysical)), MinIOBlocks: uint16(perPhysical),
		MaxDiscardSectors: maxRangeSectors, MaxDiscards: 1, DiscardAlignment: discardAlignment / wire.SectorSize,
		MaxZeroSectors: maxRangeSectors, MaxZeroes: 1,
	}
	if !info.NoTrim {
		c.ZeroesMayUnmap = 1
	}
	return c
}
