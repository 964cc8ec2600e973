package state

import (
	"encoding/binary"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// A command is the data of one raft entry. Integers are little endian:
//
//	 0  version   u8   1; 2 for step and move, 3 for revert, 4 for adopt and graft, which a program must not skip
//	 1  kind      u8   1 batch, 2 fence, 3 delete, 4 barrier, 5 digest, 6 step, 7 move, 8 revert, 9 adopt, 10 graft
//	 2  count     u16  operations of a batch, chunks of a delete, items of kinds 6 to 8, else 0
//	 4  reserved  u32  0
//	 8  origin    u64  random tag of the process that proposed it
//	16  number    u64  of the proposal, counted by that process
//	24  body
//
// A batch's body is count operations, one after the other:
//
//	 0  kind      u8   as backend.OpKind: write, zero or trim
//	 1  flags     u8   as backend.Flags
//	 2  reserved  u16  0
//	 4  chunk size u32
//	 8  volume    u64
//	16  epoch     u64
//	24  session   u64
//	32  seq       u64
//	40  low       u64
//	48  chunk id  u64
//	56  offset    u32  in the chunk
//	60  length    u32
//	64  payload, length bytes; only of a write
//
// A fence's body is volume u64, epoch u64; with the epoch 2^64-1, DeletedEpoch, the volume's chunks are about to be
// deleted. A delete's body is volume u64 and count times chunk id u64, chunk size u64. A barrier has no body and no
// effect. It is a new leader's first command: once it is applied, so are all entries of earlier leaders. A digest's
// body is tag u64, chunk id u64: every replica notes the checksums that the chunk has after this entry. Programs that
// do not know it ignore it. Steps, moves and reverts are in layerformat.go, adoptions and grafts in graft.go,
// and the fence of several chunks in fenced.go.
//
// The replica that proposed a command finds the waiting operations by origin and number. They
// have no other use.
const (
	CommandVersion    = 5
	commandHeaderSize = 24
	opHeaderSize      = 64
	fenceBodySize     = 16
	deleteRefSize     = 16
	digestBodySize    = 16

	// MaxBatchOps and MaxBatchBytes bound a batch. An operation larger than MaxBatchBytes gets an entry of its own.
	MaxBatchOps   = 64
	MaxBatchBytes = 512 << 10
	// maxPayload bounds one write.
	maxPayload = 16 << 20
	// maxCommandBytes is the largest command.
	maxCommandBytes = commandHeaderSize + opHeaderSize + maxPayload
	// MaxDeleteRefs bounds the chunks of one delete, because other entries wait until it is
	// applied.
	MaxDeleteRefs = 4096
)

type Kind uint8

const (
	KindBatch Kind = iota + 1
	KindFence
	KindDelete
	KindBarrier
	KindDigest
	KindStep
	KindMove
	KindRevert
	KindAdopt
	KindGraft
	KindFenceChunks
)

// version returns the oldest command version that has the kind.
func (k Kind) version() byte {
	switch {
	case k >= KindFenceChunks:
		return CommandVersion
	case k >= KindAdopt:
		return 4
	case k >= KindRevert:
		return 3
	case k >= KindStep:
		return 2
	}
	return 1
}

var le = binary.LittleEndian

// Command is a decoded header with its body, which is valid.
type Command struct {
	Kind   Kind
	Count  int
	Origin uint64
	Number uint64
	Body   []byte
}

func badCommand(format string, args ...any) error {
	return fmt.Errorf("%w: raft entry: %s", backend.ErrInvalid, fmt.Sprintf(format, args...))
}

// NewCommand starts a command with room for its header.
func NewCommand(capacity int) []byte {
	return make([]byte, commandHeaderSize, commandHeaderSize+capacity)
}

// SealCommand writes the header, and returns data.
func SealCommand(data []byte, kind Kind, count int, origin, number uint64) []byte {
	data[0], data[1] = kind.version(), byte(kind)
	le.PutUint16(data[2:], uint16(count))
	le.PutUint32(data[4:], 0)
	le.PutUint64(data[8:], origin)
	le.PutUint64(data[16:], number)
	return data
}

// EncodedOp returns how many bytes op takes in a batch.
func EncodedOp(op *backend.Op) int {
	if op.Kind == backend.OpWrite {
		return opHeaderSize + len(op.Data)
	}
	return opHeaderSize
}

// AppendOp appends an operation that has passed CheckChange.
func AppendOp(dst []byte, op *backend.Op) []byte {
	dst = AppendOpHeader(dst, op)
	if op.Kind == backend.OpWrite {
		dst = append(dst, op.Data...)
	}
	return dst
}

// AppendOpHeader is AppendOp without the data of a write.
func AppendOpHeader(dst []byte, op *backend.Op) []byte {
	var h [opHeaderSize]byte
	h[0], h[1] = byte(op.Kind), byte(op.Flags)
	le.PutUint32(h[4:], uint32(op.Chunk.Size))
	le.PutUint64(h[8:], uint64(op.Volume))
	le.PutUint64(h[16:], uint64(op.Epoch))
	le.PutUint64(h[24:], uint64(op.Session))
	le.PutUint64(h[32:], op.Seq)
	le.PutUint64(h[40:], op.Low)
	le.PutUint64(h[48:], uint64(op.Chunk.ID))
	le.PutUint32(h[56:], uint32(op.Off))
	le.PutUint32(h[60:], uint32(op.Len))
	return append(dst, h[:]...)
}

func EncodeFence(volume backend.VolumeID, epoch backend.Epoch) []byte {
	data := NewCommand(fenceBodySize)
	data = le.AppendUint64(data, uint64(volume))
	return le.AppendUint64(data, uint64(epoch))
}

func EncodeDelete(volume backend.VolumeID, chunks []backend.ChunkRef) []byte {
	data := NewCommand(8 + len(chunks)*deleteRefSize)
	data = le.AppendUint64(data, uint64(volume))
	for _, ref := range chunks {
		data = le.AppendUint64(data, uint64(ref.ID))
		data = le.AppendUint64(data, uint64(ref.Size))
	}
	return data
}

// DecodeCommand reads the header and checks the whole body, so that an invalid command is refused
// before any of it is applied.
func DecodeCommand(data []byte) (Command, error) {
	var c Command
	switch {
	case len(data) < commandHeaderSize:
		return c, badCommand("%d bytes, a header takes %d", len(data), commandHeaderSize)
	case len(data) > maxCommandBytes:
		return c, badCommand("%d bytes, at most %d", len(data), maxCommandBytes)
	case data[0] > CommandVersion:
		return c, badCommand("version %d, this server knows %d: upgrade it", data[0], CommandVersion)
	case data[0] != Kind(data[1]).version():
		return c, badCommand("kind %d in version %d", data[1], data[0])
	case le.Uint32(data[4:]) != 0:
		return c, badCommand("reserved bytes %#x, expected 0", le.Uint32(data[4:]))
	}
	c = Command{
		Kind: Kind(data[1]), Count: int(le.Uint16(data[2:])),
		Origin: le.Uint64(data[8:]), Number: le.Uint64(data[16:]),
		Body: data[commandHeaderSize:],
	}
	switch c.Kind {
	case KindBatch:
		return c, c.checkBatch()
	case KindFence:
		if c.Count != 0 || len(c.Body) != fenceBodySize {
			return c, badCommand("fence of count %d and %d bytes, expected 0 and %d", c.Count, len(c.Body), fenceBodySize)
		}
	case KindDelete:
		return c, c.checkDelete()
	case KindStep:
		_, err := c.Step()
		return c, err
	case KindMove:
		_, err := c.Move()
		return c, err
	case KindRevert:
		_, err := c.Revert()
		return c, err
	case KindAdopt:
		_, _, err := c.Adoption()
		return c, err
	case KindGraft:
		_, err := c.Graft()
		return c, err
	case KindFenceChunks:
		if c.Count < 1 || c.Count > MaxFencedChunks || len(c.Body) != 8*c.Count {
			return c, badCommand("fence of %d chunks in %d bytes, expected 1 to %d of 8 bytes", c.Count, len(c.Body), MaxFencedChunks)
		}
	case KindBarrier:
		if c.Count != 0 || len(c.Body) != 0 {
			return c, badCommand("barrier of count %d and %d bytes, expected none", c.Count, len(c.Body))
		}
	case KindDigest:
		if c.Count != 0 || len(c.Body) != digestBodySize {
			return c, badCommand("digest of count %d and %d bytes, expected 0 and %d", c.Count, len(c.Body), digestBodySize)
		}
	default:
		return c, badCommand("kind %d", data[1])
	}
	return c, nil
}

func (c *Command) checkBatch() error {
	if c.Count < 1 || c.Count > MaxBatchOps {
		return badCommand("batch of %d operations, expected 1 to %d", c.Count, MaxBatchOps)
	}
	if c.Count > 1 && len(c.Body) > MaxBatchBytes+MaxBatchOps*opHeaderSize {
		return badCommand("batch of %d operations in %d bytes, at most %d", c.Count, len(c.Body), MaxBatchBytes)
	}
	rest := c.Body
	for i := range c.Count {
		var op backend.Op
		var err error
		if rest, err = DecodeOp(rest, &op); err != nil {
			return fmt.Errorf("operation %d of %d: %w", i, c.Count, err)
		}
	}
	if len(rest) != 0 {
		return badCommand("%d bytes after the last of %d operations", len(rest), c.Count)
	}
	return nil
}

// DecodeOp reads an operation into op and returns the rest of data. op.Data refers to data.
func DecodeOp(data []byte, op *backend.Op) ([]byte, error) {
	if len(data) < opHeaderSize {
		return nil, badCommand("%d bytes left, an operation takes %d", len(data), opHeaderSize)
	}
	h := data[:opHeaderSize]
	op.Kind, op.Flags = backend.OpKind(h[0]), backend.Flags(h[1])
	op.Chunk.Size = int64(le.Uint32(h[4:]))
	op.Volume = backend.VolumeID(le.Uint64(h[8:]))
	op.Epoch = backend.Epoch(le.Uint64(h[16:]))
	op.Session = backend.SessionID(le.Uint64(h[24:]))
	op.Seq, op.Low = le.Uint64(h[32:]), le.Uint64(h[40:])
	op.Chunk.ID = backend.ChunkID(le.Uint64(h[48:]))
	op.Off, op.Len = int64(le.Uint32(h[56:])), int64(le.Uint32(h[60:]))
	op.Data = nil
	data = data[opHeaderSize:]
	if r := le.Uint16(h[2:]); r != 0 {
		return nil, badCommand("reserved bytes %#x in an operation, expected 0", r)
	}
	if op.Kind == backend.OpWrite {
		if op.Len > int64(len(data)) {
			return nil, badCommand("write of %d bytes with %d left", op.Len, len(data))
		}
		op.Data, data = data[:op.Len:op.Len], data[op.Len:]
	}
	return data, CheckChange(op)
}

const knownFlags = backend.FlagFUA | backend.FlagNoHole | backend.FlagFastZero | backend.FlagClone

// CheckChange refuses a change that is invalid in any state, before it gets into the log.
func CheckChange(op *backend.Op) error {
	if !op.Kind.Changes() {
		return fmt.Errorf("%w: %v is not a change", backend.ErrInvalid, op.Kind)
	}
	if err := op.Check(); err != nil {
		return err
	}
	switch {
	case op.Flags&^knownFlags != 0:
		return fmt.Errorf("%w: flags %#x, known are %#x", backend.ErrInvalid, op.Flags, knownFlags)
	case op.Len == 0:
		return fmt.Errorf("%w: %v of no length", backend.ErrInvalid, op.Kind)
	case op.Kind == backend.OpWrite && op.Len > maxPayload:
		return fmt.Errorf("%w: write of %d bytes: at most %d at once", backend.ErrInvalid, op.Len, maxPayload)
	}
	return checkNumbers(op)
}

func (c *Command) fence() (backend.VolumeID, backend.Epoch) {
	return backend.VolumeID(le.Uint64(c.Body)), backend.Epoch(le.Uint64(c.Body[8:]))
}

func EncodeDigest(tag uint64, chunk backend.ChunkID) []byte {
	data := NewCommand(digestBodySize)
	data = le.AppendUint64(data, tag)
	return le.AppendUint64(data, uint64(chunk))
}

func (c *Command) Digest() (tag uint64, chunk backend.ChunkID) {
	return le.Uint64(c.Body), backend.ChunkID(le.Uint64(c.Body[8:]))
}

func (c *Command) checkDelete() error {
	if c.Count < 1 || c.Count > MaxDeleteRefs {
		return badCommand("delete of %d chunks, expected 1 to %d", c.Count, MaxDeleteRefs)
	}
	if want := 8 + c.Count*deleteRefSize; len(c.Body) != want {
		return badCommand("delete of %d chunks in %d bytes, expected %d", c.Count, len(c.Body), want)
	}
	for i := range c.Count {
		if ref := c.Deleted(i); !backend.ValidChunkSize(ref.Size) {
			return badCommand("delete of a chunk of %d bytes", ref.Size)
		}
	}
	return nil
}

func (c *Command) deleteVolume() backend.VolumeID { return backend.VolumeID(le.Uint64(c.Body)) }

// Deleted is the i-th chunk of a delete.
func (c *Command) Deleted(i int) backend.ChunkRef {
	at := c.Body[8+i*deleteRefSize:]
	return backend.ChunkRef{ID: backend.ChunkID(le.Uint64(at)), Size: int64(le.Uint64(at[8:]))}
}
