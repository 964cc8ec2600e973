//go:build !quick

package e2e

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/pki"
)

// rawGateway has the certificate of a gateway, and sends what a test wants.
type rawGateway struct {
	meta   *remote.Meta
	chunks *remote.Chunks
	done   chan struct{}
}

func (f *fleet) rawGateway(name string) *rawGateway {
	dir := filepath.Join(f.dir, name)
	if _, err := pki.IssueMember(sharedTLSDir(), pki.Gateway, name, nil, dir); err != nil {
		f.t.Fatal(err)
	}
	links := linksOf(f.t, dir, pki.Gateway)
	meta, err := remote.DialMeta([]string{f.mds.listen}, remote.MetaOptions{CallTimeout: testTimeout, Dialer: links.Dial(pki.MDS)})
	must(f.t, err)
	g := &rawGateway{meta, remote.NewChunks(meta, remote.Options{Dial: links.Dial(pki.Chunkserver)}), make(chan struct{}, 1)}
	f.t.Cleanup(func() { g.chunks.Close(); meta.Close() })
	return g
}

func (g *rawGateway) OpDone(*backend.Op) { g.done <- struct{}{} }

// send returns the leader's answer.
func (g *rawGateway) send(f *fleet, op backend.Op) error {
	f.await("an answer of the leader", func(context.Context) bool {
		op.Server, op.Done = f.leader(op.Chunk.Copyset).id, g
		g.chunks.Submit(&op)
		<-g.done
		return !errors.Is(op.Err, backend.ErrNotLeader) && !errors.Is(op.Err, backend.ErrUnreachable) && !errors.Is(op.Err, backend.ErrOutcomeUnknown)
	})
	return op.Err
}

// open returns the first write of a new open.
func (g *rawGateway) open(t *testing.T, name string, content byte) backend.Op {
	lease, err := g.meta.OpenVolume(t.Context(), name, "raw", backend.OpenExclusive)
	must(t, err)
	segment, err := g.meta.AllocateSegment(t.Context(), lease.Volume.ID, lease.Epoch, 0)
	must(t, err)
	return backend.Op{
		Kind: backend.OpWrite, Volume: lease.Volume.ID, Epoch: lease.Epoch, Session: lease.Session, Seq: 1, Low: 1, Grant: lease.Volume.Grant,
		Chunk: segment.Chunks[0], Len: 4096, Data: bytes.Repeat([]byte{content}, 4096),
	}
}

func TestOnlyAGrantRaisesAFence(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 1})
	g := f.serve()
	g.must("volume", "create", "theirs", "--size", "1G")
	g.must("volume", "create", "mine", "--size", "1G")
	owner, thief := f.rawGateway("owner"), f.rawGateway("thief")
	before, mine := thief.open(t, "theirs", 6), thief.open(t, "mine", 6)
	theirs := owner.open(t, "theirs", 1)
	follows, err := thief.meta.Volume(t.Context(), "theirs")
	must(t, errors.Join(err, owner.send(f, theirs), thief.send(f, mine)))
	for _, c := range []struct {
		name   string
		change func(*backend.Op)
		want   error
	}{
		{"no grant", func(op *backend.Op) { op.Grant = "" }, backend.ErrDenied},
		{"the owner's, on another connection", func(*backend.Op) {}, backend.ErrDenied},
		{"of another volume", func(op *backend.Op) { op.Grant = mine.Grant }, backend.ErrDenied},
		{"forged", func(op *backend.Op) { op.Grant = theirs.Grant[:32] + mine.Grant[32:] }, backend.ErrDenied},
		{"of an old epoch, for the new one", func(op *backend.Op) { op.Grant = before.Grant }, backend.ErrDenied},
		{"of an old epoch", func(op *backend.Op) { *op = before }, backend.ErrStaleEpoch},
		{"only to read", func(op *backend.Op) { op.Grant = follows.Grant }, backend.ErrDenied},
		{"a read under the next epoch", func(op *backend.Op) { op.Kind, op.Grant, op.Epoch = backend.OpRead, follows.Grant, op.Epoch+1 }, backend.ErrDenied},
		{"a flush under the last epoch", func(op *backend.Op) { op.Kind, op.Epoch, op.Len, op.Data = backend.OpFlush, 1<<64-1, 0, nil }, backend.ErrDenied},
		{"a write to their chunk as mine", func(op *backend.Op) { *op = mine; op.Chunk, op.Seq = theirs.Chunk, 2 }, backend.ErrInvalid},
		{"a read of their chunk as mine", func(op *backend.Op) { *op = mine; op.Chunk, op.Kind = theirs.Chunk, backend.OpRead }, backend.ErrInvalid},
	} {
		op := theirs
		op.Seq, op.Data = 2, mine.Data
		c.change(&op)
		if err := thief.send(f, op); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
	if err := thief.chunks.DeleteBefore(t.Context(), theirs.Volume, 0, []backend.ChunkRef{theirs.Chunk}); !errors.Is(err, backend.ErrDenied) {
		t.Errorf("deleting their chunk: %v", err)
	}
	read := theirs
	read.Kind, read.Data = backend.OpRead, make([]byte, 4096)
	if err := owner.send(f, read); err != nil || !bytes.Equal(read.Data, theirs.Data) {
		t.Errorf("afterwards the owner reads %d, %v", read.Data[0], err)
	}
}
