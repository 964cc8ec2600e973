package lazyimport

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/client"
)

// server stands in for an NBD server, in virtual time. Like qemu-nbd, it serves one connection at a time.
type server struct {
	t    *testing.T
	slot chan struct{}

	mu    sync.Mutex // guards the fields below
	data  []byte
	about client.Export
	// With away it refuses connections, and with hung it answers no read that begins meanwhile.
	away, hung, noStatus bool
	// A read that touches the range from badFrom to badTo gets EIO.
	badFrom, badTo uint64
	sent           int
	hangUp         context.CancelFunc
	// cutOff counts the connections that their client has closed without a goodbye.
	cutOff int
}

const (
	mib      = 1 << 20
	diskSize = 6*mib + 1536
	// pieceDelay is how long the task's reads take, so that it needs two rounds. Those of clients are shorter.
	pieceDelay = 3 * time.Second
	// The first round copies the block at early, and the second the one at late. Both have data, and neither is
	// sampled. The disk has zeros at earlyZeros.
	early, late, earlyZeros = 8192, 5*mib + pieceSize + 8192, 256 << 10
)

// newServer has data at the beginning of each piece, up to the middle of a block.
func newServer(t *testing.T) *server {
	s := &server{t: t, slot: make(chan struct{}, 1), data: make([]byte, diskSize), hangUp: func() {}}
	s.about.Blocks = client.BlockSizes{Min: 512, Max: mib}
	random := rand.NewChaCha8([32]byte{})
	for off := 0; off < diskSize; off += pieceSize {
		_, _ = random.Read(s.data[off:min(off+33<<10, diskSize)])
	}
	return s
}

// set changes the server under its client.
func (s *server) set(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// restart changes the server and breaks its connection.
func (s *server) restart(change func()) { s.set(func() { change(); s.hangUp() }) }

func (s *server) dial(ctx context.Context, _ client.Target) (export, error) {
	select {
	case s.slot <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.away {
		<-s.slot
		return nil, syscall.ECONNREFUSED
	}
	c := &session{server: s, about: s.about}
	c.about.Size = uint64(len(s.data))
	c.life, c.end = context.WithCancel(context.Background())
	context.AfterFunc(c.life, func() { <-s.slot })
	s.hangUp = c.end
	return c, nil
}

type session struct {
	*server
	about client.Export
	life  context.Context
	end   context.CancelFunc
}

func (c *session) Export() client.Export { return c.about }
func (c *session) Contexts() []client.MetaContext {
	return []client.MetaContext{{Name: client.BaseAllocation}}
}
func (c *session) Disconnect(context.Context) error { c.end(); return nil }

func (c *session) Close() error {
	if c.life.Err() == nil {
		c.set(func() { c.cutOff++ })
	}
	c.end()
	return nil
}

func (c *session) Read(_ context.Context, p []byte, off uint64, _ client.CommandFlags) error {
	end, unit := off+uint64(len(p)), uint64(c.about.Blocks.Min)
	if off%unit != 0 || end%unit != 0 && end != c.about.Size || len(p) > int(c.about.Blocks.Max) {
		c.t.Errorf("a read of %d bytes at %d breaks the limits %v", len(p), off, c.about.Blocks)
	}
	if len(p) > 32<<10 {
		waits.Sleep(c.life, pieceDelay)
	}
	var hung bool
	c.set(func() { hung = c.hung })
	if hung {
		<-c.life.Done()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.life.Err() != nil:
		return io.EOF
	case off < c.badTo && end > c.badFrom:
		return &client.Error{Errno: client.EIO}
	}
	c.sent += copy(p, c.data[off:end])
	return nil
}

// BlockStatus answers for 1 MiB at most. It calls all data a hole, as a server may for that of a backing file.
func (c *session) BlockStatus(_ context.Context, off, length uint64, _ client.CommandFlags) (found []client.Extent, _ error) {
	const sector = 512
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.life.Err() != nil {
		return nil, io.EOF
	} else if c.noStatus {
		return nil, &client.Error{Errno: client.EINVAL}
	}
	for end := off + min(length, mib); off < end; off += sector {
		data, zeros := client.StateHole, client.StateHole|client.StateZero
		if c.about.Identity != "" { // as a gateway on CurveBS answers
			data, zeros = 0, client.StateHole
		}
		e := client.Extent{Length: sector, Flags: data}
		if bytes.Count(c.data[off:off+sector], []byte{0}) == sector {
			e.Flags = zeros
		}
		found = append(found, e)
	}
	return found, nil
}
