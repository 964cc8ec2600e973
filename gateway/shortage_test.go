package gateway

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

// refusingChunks fails all writes while refusal is set.
type refusingChunks struct {
	backend.Chunks
	refusal atomic.Pointer[error]
}

func (c *refusingChunks) Try(op *backend.Op) bool {
	err := c.refusal.Load()
	if err == nil || op.Kind != backend.OpWrite {
		return c.Chunks.Try(op)
	}
	op.Err = *err
	return true
}

func (c *refusingChunks) Submit(op *backend.Op) {
	if c.Try(op) {
		op.Done.OpDone(op)
	} else {
		c.Chunks.Submit(op)
	}
}

// refusedWrite starts a write that the store refuses, and lets a minute pass.
func refusedWrite(t *testing.T, waits bool, refusal error) (*Gateway, *Handle, *refusingChunks, chan error) {
	g := newGateway(t, Options{})
	chunks := &refusingChunks{Chunks: g.chunks}
	g.chunks = chunks
	h, err := g.Attach(ctx, attach.Request{Volume: "v", WaitsForSpace: waits})
	must(t, err)
	t.Cleanup(h.Release)
	h.Introduce(&fakeLink{gone: true})
	must(t, serve(h, backend.OpWrite, 0, block(1)))
	chunks.refusal.Store(&refusal)
	written := make(chan error, 1)
	go func() { written <- serve(h, backend.OpWrite, 0, block(2)) }()
	time.Sleep(time.Minute)
	return g, h, chunks, written
}

func TestWriteWaitsForSpaceAndIsReportedMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, h, chunks, written := refusedWrite(t, true, backend.ErrNoSpace)
		if len(written) > 0 || !h.WaitsForSpace() || len(g.Troubles()) != 1 {
			t.Fatalf("the write does not wait: %v", g.Troubles())
		}
		testkit.ExpectProblem(t, []problem.Problem{g.Troubles()[0].Problem}, problem.VolumeStalled, "v")
		chunks.refusal.Store(nil)
		must(t, <-written)
		data := block(0)
		must(t, serve(h, backend.OpRead, 0, data))
		if !bytes.Equal(data, block(2)) || h.WaitsForSpace() || len(g.Troubles()) > 0 {
			t.Errorf("with space, the block begins with %d, and the troubles are %v", data[0], g.Troubles())
		}
	})
}

func TestWaitForSpaceEndsWithItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, h, _, written := refusedWrite(t, true, backend.ErrNoSpace)
		g.LookAfterClients()
		time.Sleep(goneTimeout)
		g.LookAfterClients()
		if err := <-written; !errors.Is(err, backend.ErrNoSpace) || h.WaitsForSpace() {
			t.Errorf("the write ends with %v; still counted: %t", err, h.WaitsForSpace())
		}
	})
}

func TestOtherClientsAndFailedSyncsDoNotWaitForSpace(t *testing.T) {
	for waits, refusal := range map[bool]error{false: backend.ErrNoSpace, true: errors.Join(backend.ErrIO, backend.ErrNoSpace)} {
		synctest.Test(t, func(t *testing.T) {
			_, _, chunks, written := refusedWrite(t, waits, refusal)
			chunks.refusal.Store(nil)
			if err := <-written; !errors.Is(err, backend.ErrNoSpace) {
				t.Errorf("a write that gets %q ends with %v", refusal, err)
			}
		})
	}
}
