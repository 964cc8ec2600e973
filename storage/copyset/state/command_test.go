package state

import (
	"bytes"
	"encoding/hex"
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

const testChunkSize = 64 << 10

func sealed(data []byte, kind Kind, count int) []byte {
	return SealCommand(data, kind, count, 9, 10)
}

func sampleBatch(ops ...backend.Op) []byte {
	data := NewCommand(0)
	for i := range ops {
		data = AppendOp(data, &ops[i])
	}
	return sealed(data, KindBatch, len(ops))
}

func sampleOp(kind backend.OpKind, n int) backend.Op {
	op := backend.Op{
		Kind: kind, Flags: backend.FlagFUA, Volume: 3, Epoch: 4, Session: 5, Seq: 7, Low: 6,
		Chunk: backend.ChunkRef{ID: 8, Size: testChunkSize}, Off: 512, Len: int64(n),
	}
	if kind == backend.OpWrite {
		op.Data = bytes.Repeat([]byte{1, 2}, n/2)
	}
	return op
}

func TestBatchComesBackAsItWas(t *testing.T) {
	want := []backend.Op{sampleOp(backend.OpWrite, 512), sampleOp(backend.OpTrim, 1024), sampleOp(backend.OpZero, 4096), sampleOp(backend.OpWrite, 4096)}
	c, err := DecodeCommand(sampleBatch(want...))
	if err != nil {
		t.Fatal(err)
	}
	if c.Kind != KindBatch || c.Count != len(want) || c.Origin != 9 || c.Number != 10 {
		t.Errorf("header %+v", c)
	}
	rest := c.Body
	for i := range want {
		var got backend.Op
		if rest, err = DecodeOp(rest, &got); err != nil {
			t.Fatal(err)
		}
		w := want[i]
		if !bytes.Equal(got.Data, w.Data) {
			t.Errorf("operation %d has other data", i)
		}
		if got.Kind != w.Kind || got.Flags != w.Flags || got.Volume != w.Volume || got.Epoch != w.Epoch || got.Session != w.Session ||
			got.Seq != w.Seq || got.Low != w.Low || got.Chunk != w.Chunk || got.Off != w.Off || got.Len != w.Len {
			t.Errorf("operation %d is %+v, expected %+v", i, got, w)
		}
	}
}

// The bytes are on disks and wires: a change of them needs a new version.
func TestCommandBytesAreGolden(t *testing.T) {
	for _, tc := range []struct {
		name string
		data []byte
		want string
	}{
		{"batch", sampleBatch(sampleOp(backend.OpTrim, 1024)), "01010100000000000900000000000000" + "0a00000000000000" +
			"04010000000001000300000000000000040000000000000005000000000000000700000000000000060000000000000008000000000000000002000000040000"},
		{"fence", sealed(EncodeFence(3, 4), KindFence, 0), "010200000000000009000000000000000a0000000000000003000000000000000400000000000000"},
		{"delete", sealed(EncodeDelete(3, []backend.ChunkRef{{ID: 8, Size: testChunkSize}}), KindDelete, 1),
			"010301000000000009000000000000000a00000000000000030000000000000008000000000000000000010000000000"},
		{"barrier", sealed(NewCommand(0), KindBarrier, 0), "010400000000000009000000000000000a00000000000000"},
	} {
		if got := hex.EncodeToString(tc.data); got != tc.want {
			t.Errorf("%s:\n%s, expected\n%s", tc.name, got, tc.want)
		}
		if _, err := DecodeCommand(tc.data); err != nil {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

func TestMalformedCommandsAreRefused(t *testing.T) {
	good := sampleBatch(sampleOp(backend.OpWrite, 512), sampleOp(backend.OpTrim, 512))
	with := func(at int, b byte) []byte {
		data := bytes.Clone(good)
		data[at] = b
		return data
	}
	for _, tc := range []struct {
		name string
		data []byte
	}{
		{"nothing", nil},
		{"half a header", good[:12]},
		{"other version", with(0, 2)},
		{"unknown kind", with(1, 9)},
		{"kind none", with(1, 0)},
		{"reserved bytes", with(5, 1)},
		{"no operations", with(2, 0)},
		{"more operations than there are", with(2, 3)},
		{"fewer operations than there are", with(2, 1)},
		{"too many operations", with(2, 65)},
		{"cut payload", good[:commandHeaderSize+opHeaderSize+100]},
		{"byte at the end", append(bytes.Clone(good), 0)},
		{"read in a batch", with(commandHeaderSize, byte(backend.OpRead))},
		{"unknown flag", with(commandHeaderSize+1, 0x80)},
		{"reserved bytes of an operation", with(commandHeaderSize+2, 1)},
		{"odd chunk size", with(commandHeaderSize+4, 1)},
		{"offset past the chunk", with(commandHeaderSize+58, 1)},
		{"no session", with(commandHeaderSize+24, 0)},
		{"seq 0", with(commandHeaderSize+32, 0)},
		{"low above seq", with(commandHeaderSize+40, 200)},
		{"fence of another length", sealed(append(EncodeFence(1, 2), 0), KindFence, 0)},
		{"fence with a count", sealed(EncodeFence(1, 2), KindFence, 1)},
		{"delete of fewer than it says", sealed(EncodeDelete(1, []backend.ChunkRef{{ID: 1, Size: testChunkSize}}), KindDelete, 2)},
		{"delete of nothing", sealed(EncodeDelete(1, nil), KindDelete, 0)},
		{"delete of an odd chunk", sealed(EncodeDelete(1, []backend.ChunkRef{{ID: 1, Size: 5}}), KindDelete, 1)},
		{"barrier with a body", sealed(append(NewCommand(0), 1), KindBarrier, 0)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, err := DecodeCommand(tc.data); !errors.Is(err, backend.ErrInvalid) {
				t.Errorf("%v, expected ErrInvalid", err)
			}
		})
	}
}

func TestWriteOfMoreThanAnEntryTakesIsRefused(t *testing.T) {
	op := sampleOp(backend.OpWrite, maxPayload+512)
	op.Chunk.Size = backend.MaxChunkSize
	if err := CheckChange(&op); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("%v", err)
	}
	op.Len -= 512
	op.Data = op.Data[:op.Len]
	if err := CheckChange(&op); err != nil {
		t.Error(err)
	}
	if data := sampleBatch(op); len(data) != maxCommandBytes {
		t.Errorf("the largest command has %d bytes, the limit is %d", len(data), maxCommandBytes)
	}
}

// Whatever decodes, encodes to the same bytes: there is one encoding each.
func FuzzDecodeCommand(f *testing.F) {
	f.Add(sampleBatch(sampleOp(backend.OpWrite, 512), sampleOp(backend.OpTrim, 1024)))
	f.Add(sealed(EncodeFence(3, 4), KindFence, 0))
	f.Add(sealed(EncodeDelete(3, []backend.ChunkRef{{ID: 8, Size: testChunkSize}}), KindDelete, 1))
	f.Add(sealed(EncodeChunkFences([]backend.ChunkID{8, 9}), KindFenceChunks, 2))
	f.Add(sealed(NewCommand(0), KindBarrier, 0))
	f.Add(sealed(EncodeStep(backend.SnapshotStep{Kind: backend.StepKeep, Volume: 3, Version: 9, Keep: []uint32{2, 5}}), KindStep, 2))
	f.Add(sealed((&Move{View: 3, Serial: 4, Chunk: 8, Blocks: []Block{{Index: 1, Hole: true}, {Index: 2, Data: bytes.Repeat([]byte{1, 2}, BlockBytes/2)}}}).Encode(), KindMove, 2))
	f.Add(sealed(EncodeAdoption(backend.VolumeID(7).At(2), 3), KindAdopt, 0))
	f.Add(sealed(EncodeGraft(backend.Graft{Snapshot: backend.VolumeID(7).At(2), Chunk: backend.ChunkRef{ID: 8, Size: 1 << 20}, Len: 4096}), KindGraft, 0))
	f.Add(sealed(EncodeRevert(backend.Revert{Snapshot: backend.VolumeID(7).At(2), Epoch: 4, Chunks: []backend.ChunkID{8}}), KindRevert, 1))
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := DecodeCommand(data)
		if err != nil {
			return
		}
		again := NewCommand(len(c.Body))
		switch c.Kind {
		case KindBatch:
			rest := c.Body
			for range c.Count {
				var op backend.Op
				if rest, err = DecodeOp(rest, &op); err != nil {
					t.Fatal(err)
				}
				again = AppendOp(again, &op)
			}
		case KindFence:
			again = EncodeFence(c.fence())
		case KindFenceChunks:
			var chunks []backend.ChunkID
			for i := range c.Count {
				chunks = append(chunks, c.fenced(i))
			}
			again = EncodeChunkFences(chunks)
		case KindDigest:
			again = EncodeDigest(c.Digest())
		case KindStep:
			step, _ := c.Step()
			again = EncodeStep(step)
		case KindRevert:
			r, _ := c.Revert()
			again = EncodeRevert(r)
		case KindAdopt:
			snapshot, serial, _ := c.Adoption()
			again = EncodeAdoption(snapshot, serial)
		case KindGraft:
			g, _ := c.Graft()
			again = EncodeGraft(g)
		case KindMove:
			m, _ := c.Move()
			again = m.Encode()
		case KindDelete:
			var refs []backend.ChunkRef
			for i := range c.Count {
				refs = append(refs, c.Deleted(i))
			}
			again = EncodeDelete(c.deleteVolume(), refs)
		}
		SealCommand(again, c.Kind, c.Count, c.Origin, c.Number)
		if !bytes.Equal(again, data) {
			t.Errorf("%x encodes again to %x", data, again)
		}
	})
}
