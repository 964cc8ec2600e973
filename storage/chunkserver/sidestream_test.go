package chunkserver

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
)

// heldReads is a client with eight cores, and a server that answers no read until the test does.
type heldReads struct {
	*ioServer
	t      *testing.T
	client *remote.Chunks
	held   chan *backend.Op
}

func newHeldReads(t *testing.T, maxStreams int64, dial remote.DialFunc) *heldReads {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	h := &heldReads{t: t, ioServer: &ioServer{ioService: newIOService(1), served: make(chan struct{})}, held: make(chan *backend.Op, 256)}
	h.maxStreams = maxStreams
	h.replicas.set(newOp(backend.OpRead, 0, 4096).Chunk.Copyset, &scripted{onSubmit: func(op *backend.Op) { h.held <- op }})
	h.serve(t, lis)
	h.client = dialChunks(t, bookOf(h.ioServer), remote.Options{Cores: 8, Dial: dial})
	return h
}

// round has so many operations in flight while meanwhile runs. It returns how many each stream carried, and how many failed.
func (h *heldReads) round(kind backend.OpKind, depth int, meanwhile func([]*backend.Op)) (carried []int, failed int) {
	var sent, arrived []*backend.Op
	var outcomes []completion
	streams := map[*ioStream]int{}
	for i := range depth {
		sent = append(sent, newOp(kind, int64(i)*4096, 4096))
		outcomes, arrived = append(outcomes, start(h.client, sent[i])), append(arrived, <-h.held)
		streams[arrived[i].Done.(*request).st]++
	}
	if meanwhile != nil {
		meanwhile(sent)
	}
	for i, op := range arrived {
		if kind == backend.OpRead {
			op.Data[0] = byte(i)
		}
		op.Done.OpDone(op)
		if err := outcomes[i].wait(h.t); errors.Is(err, backend.ErrOutcomeUnknown) {
			failed++
		} else if err != nil || kind == backend.OpRead && sent[i].Data[0] != byte(i) {
			h.t.Errorf("operation %d has the data of %d: %v", i, sent[i].Data[0], err)
		}
	}
	return slices.Sorted(maps.Values(streams)), failed
}

// spreadTo repeats deep reads until the streams carry so many each. None may fail meanwhile.
func (h *heldReads) spreadTo(want ...int) {
	h.t.Helper()
	for began := time.Now(); ; {
		carried, failed := h.round(backend.OpRead, 128, nil)
		if failed > 0 || time.Since(began) > testTimeout {
			h.t.Fatalf("%d reads failed, and the streams carry %v, want %v", failed, carried, want)
		} else if slices.Equal(carried, want) {
			return
		}
	}
}

func TestOnlyDeepReadsSpreadOverStreams(t *testing.T) {
	h := newHeldReads(t, 64, nil)
	h.spreadTo(32, 32, 32, 32)
	for kind, depth := range map[backend.OpKind]int{backend.OpRead: 16, backend.OpWrite: 128} {
		if carried, _ := h.round(kind, depth, nil); len(carried) != 1 {
			t.Errorf("%v at depth %d: the streams carry %v", kind, depth, carried)
		}
	}
	_, cancelled := h.round(backend.OpRead, 128, func(ops []*backend.Op) {
		for _, op := range ops {
			h.client.Cancel(op)
		}
	})
	if cancelled != 128 {
		t.Errorf("%d of 128 reads could be cancelled", cancelled)
	}
}

func TestSideStreamsKeepNoClientOut(t *testing.T) {
	h := newHeldReads(t, 4, nil)
	h.spreadTo(64, 64)

	for range 3 {
		h.client = dialChunks(t, bookOf(h.ioServer), remote.Options{})
		h.spreadTo(128)
	}
}

func TestBrokenSideStreamCostsOnlyItsOwnReads(t *testing.T) {
	var last atomic.Value
	h := newHeldReads(t, 64, func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			last.Store(conn)
		}
		return conn, err
	})
	h.spreadTo(32, 32, 32, 32)
	if _, failed := h.round(backend.OpRead, 128, func([]*backend.Op) { last.Load().(net.Conn).Close() }); failed != 32 {
		t.Errorf("%d reads failed, want 32", failed)
	}
	h.spreadTo(32, 32, 32, 32)
}
