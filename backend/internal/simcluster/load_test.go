//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/simnet"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/backend/testkit/audit"
	"github.com/opencurve/curve-nbd/volume"
)

// A volume is one chunk. Its clients share a few registers, each the first block of a stretch. A large write
// fills the whole stretch, so that it is a raft entry of its own, with its payload in a place. A read gets the
// whole stretch, whose other blocks must all be from one large write.
const (
	chunkBytes   = 256 << 10
	stretchBytes = 64 << 10
	registers    = chunkBytes / stretchBytes
	clients      = 4
)

// load is a volume, with one gateway after the other.
type load struct {
	c       *cluster
	info    backend.VolumeInfo
	chunk   backend.ChunkRef
	history *audit.History
	// callers numbers the clients in the history.
	callers atomic.Int64
	// think is the longest time between two requests of a client. Some volumes are nearly idle.
	think time.Duration
	// paused: the clients begin no requests.
	paused  atomic.Bool
	gateway *gateway
}

// gateway is a process that has the volume open.
type gateway struct {
	*load
	host   string
	net    *simnet.Process
	chunks *remote.Chunks
	volume *volume.Volume
	life   context.Context
	die    context.CancelFunc
}

func newLoad(c *cluster, n int) (*load, error) {
	l := &load{c: c, history: audit.NewHistory(), think: pick(c, 300*time.Millisecond, 400*time.Millisecond, 8*time.Second)}
	ctx := context.Background()
	var err error
	l.info, err = c.mds.CreateVolume(ctx, backend.VolumeSpec{
		Name: fmt.Sprint("v", n), Size: chunkBytes, Geometry: backend.Geometry{ChunkSize: chunkBytes, SegmentSize: chunkBytes}.WithDefaults(),
	})
	if err != nil {
		return nil, err
	}
	if err := l.open(); err != nil {
		return nil, err
	}
	segment, err := c.mds.AllocateSegment(ctx, l.info.ID, l.gateway.volume.Epoch(), 0)
	if err != nil {
		return nil, err
	}
	l.chunk = segment.Chunks[0]
	return l, nil
}

// open starts a gateway, which takes the volume over.
func (l *load) open() (err error) {
	g := &gateway{load: l, host: fmt.Sprintf("10.0.1.%d", l.info.ID)}
	g.net = l.c.net.Start(g.host)
	g.life, g.die = context.WithCancel(context.Background())
	log := l.c.log.With("gateway", g.host)
	g.chunks = remote.NewChunks(resolver{l.c.mds}, remote.Options{Client: g.host, Dial: g.net.Dial, Logger: log})
	g.volume, err = volume.Open(g.life, l.c.mds, g.chunks, l.info.Name, volume.Options{
		Owner: fmt.Sprint("gateway-", l.callers.Add(1)), Mode: backend.OpenTakeOver, Log: log,
		MaxBytes: 5 * stretchBytes, // a raft entry must fit into half a segment of the log
	})
	l.gateway = g
	return err
}

// crash ends the gateway. The outcome of its requests stays unknown.
func (g *gateway) crash() {
	g.die()
	g.net.Kill()
	g.c.tasks.Go(func() {
		if g.volume != nil {
			_ = g.volume.Close(g.life) // it reaches no chunkserver
		}
		_ = g.chunks.Close()
	})
}

// runClients reads and writes until the gateway ends.
func (g *gateway) runClients() {
	for range clients {
		id := int(g.callers.Add(1))
		g.c.tasks.Go(func() {
			for version := uint64(1); g.life.Err() == nil; version++ {
				time.Sleep(below(g.c, g.think))
				switch {
				case g.paused.Load() || g.life.Err() != nil:
				case below(g.c, 2) == 0:
					g.read(id, below(g.c, int64(registers)))
				default:
					g.write(id, version, pick(g.c, audit.BlockBytes, audit.BlockBytes, audit.BlockBytes, stretchBytes))
				}
			}
		})
	}
}

// burst begins several large writes at once, which fill a leader's pipeline.
func (g *gateway) burst() {
	for range registers {
		id := int(g.callers.Add(1))
		g.c.tasks.Go(func() { g.write(id, 1, stretchBytes) })
	}
}

func (g *gateway) stamp(register int64) audit.Stamp {
	return audit.Stamp{Volume: g.info.ID, Block: register, Seed: g.c.seed}
}

func (g *gateway) write(client int, version uint64, length int) {
	register := below(g.c, int64(registers))
	stamp := g.stamp(register)
	stamp.Version, stamp.Writer = version, uint32(client)
	data := make([]byte, length)
	stamp.Fill(data[:audit.BlockBytes])
	for off := audit.BlockBytes; off < length; off += audit.BlockBytes {
		copy(data[off:], data[:audit.BlockBytes])
	}
	call := g.history.Write(client, register, audit.ValueOf(data[:audit.BlockBytes], stamp))
	if g.do(backend.OpWrite, register, data) {
		call.Returned()
	}
}

func (g *gateway) read(client int, register int64) {
	data := make([]byte, stretchBytes)
	call := g.history.Read(client, register)
	if !g.do(backend.OpRead, register, data) {
		return
	}
	call.Saw(audit.ValueOf(data[:audit.BlockBytes], g.stamp(register)))
	if rest := data[audit.BlockBytes:]; !bytes.Equal(rest[audit.BlockBytes:], rest[:len(rest)-audit.BlockBytes]) {
		g.c.violate("stretch %d of %s has blocks of different writes", register, g.info.Name)
	}
}

// do says whether the client has got an answer. A request may wait for any time, but must not fail.
func (g *gateway) do(kind backend.OpKind, register int64, data []byte) bool {
	done := make(waiter)
	r := &volume.Request{Op: kind, Off: register * stretchBytes, Len: int64(len(data)), Data: data, Done: done}
	if !g.volume.Try(r) {
		g.volume.Submit(r)
		<-done
	}
	if g.life.Err() != nil {
		return false
	}
	if r.Err != nil {
		g.c.violate("%v of %s fails: %v", kind, g.info.Name, r.Err)
	}
	return r.Err == nil
}

type waiter chan struct{}

func (w waiter) RequestDone(*volume.Request) { close(w) }

// readAndWriteAll reads every register, and then writes one. The channel is closed when that is done.
func (g *gateway) readAndWriteAll() <-chan struct{} {
	done := make(chan struct{})
	g.c.tasks.Go(func() {
		defer close(done)
		id := int(g.callers.Add(1))
		for register := range int64(registers) {
			g.read(id, register)
		}
		g.write(id, 1, audit.BlockBytes)
	})
	return done
}
