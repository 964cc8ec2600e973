package target_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/nvme/target"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

const (
	subsystem   = "nqn.2026-12.io.curve:DB"
	otherHost   = "nqn.2026-12.io.curve:other"
	kib, mib    = 1 << 10, 1 << 20
	volumeSize  = 128 * mib
	testTimeout = time.Minute
)

var le = binary.LittleEndian

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("os/signal.NotifyContext.func1"))
}

var must = testkit.Must

func second[T any](_ T, err error) error { return err }

// rig is a server whose subsystem offers the volume "a" to the default host.
type rig struct {
	testing.TB
	host     nvmetest.Host
	server   *target.Server
	registry *registry.Registry
	meta     backend.Meta
	chunks   *heldChunks
	metrics  *prometheus.Registry
}

func newRig(t testing.TB, o target.Options) *rig {
	b, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	r := &rig{TB: t, meta: b.Meta(), chunks: &heldChunks{Chunks: b.Chunks()}, metrics: prometheus.NewRegistry()}
	g := gateway.New(r.meta, r.chunks, gateway.Options{Metrics: r.metrics})
	r.registry, o.Metrics = registry.New(r.meta, registry.Options{Logger: slog.New(slog.DiscardHandler)}), r.metrics
	r.server = target.NewServer(g, r.registry, o)
	t.Cleanup(func() {
		r.chunks.release()
		must(t, r.server.Shutdown(context.Background()))
		for _, name := range []string{"curve_gateway_inflight_requests", "curve_nvme_reserve_bytes", "curve_nvme_controllers", "curve_nvme_namespaces"} {
			if left := r.gauge(name); left != 0 {
				t.Errorf("%s is %d at the end", name, left)
			}
		}
		must(t, errors.Join(r.registry.Close(), g.Close(context.Background()), b.Close()))
	})
	must(t, second(r.registry.Create(t.Context(), subsystem, "")))
	must(t, second(r.registry.Allow(t.Context(), subsystem, nvmetest.DefaultName, nil)))
	r.addVolume(registry.Unit{Volume: "a"})
	r.host = r.listen()
	return r
}

// listen returns a host for a new portal.
func (r *rig) listen() nvmetest.Host {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(r, err)
	go r.server.Serve(l)
	return nvmetest.Host{Address: l.Addr().String(), Subsystem: subsystem, Dial: func(address string) (net.Conn, error) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			err = conn.SetDeadline(time.Now().Add(testTimeout))
		}
		return conn, err
	}}
}

func (r *rig) addVolume(u registry.Unit) {
	u.Number = registry.AnyNumber
	must(r, second(r.meta.CreateVolume(r.Context(), backend.VolumeSpec{Name: u.Volume, Size: volumeSize, Geometry: backend.Geometry{BlockSize: 512}.WithDefaults()})))
	must(r, second(r.registry.AddUnit(r.Context(), subsystem, u)))
}

func (r *rig) attach(h nvmetest.Host) (admin, io *nvmetest.Queue) {
	r.Helper()
	c, err := h.Attach(1)
	must(r, err)
	r.Cleanup(c.Close)
	return c.Queues[0], c.Queues[1]
}

func (r *rig) open(h nvmetest.Host) *nvmetest.Queue {
	r.Helper()
	q, err := h.Open()
	must(r, err)
	r.Cleanup(func() { q.Close() })
	return q
}

// do runs a command that must succeed, and returns its data.
func (r *rig) do(q *nvmetest.Queue, c nvmetest.Command) []byte {
	r.Helper()
	must(r, second(q.Do(c)))
	return c.Data
}

func (r *rig) wantData(q *nvmetest.Queue, offset int64, want []byte) {
	r.Helper()
	if got := r.do(q, nvmetest.Read(1, offset, make([]byte, len(want)))); !bytes.Equal(got, want) {
		r.Fatalf("%d bytes at %d begin with %x instead of %x, or differ later", len(want), offset, got[:4], want[:4])
	}
}

func (r *rig) wantClosed(q *nvmetest.Queue) {
	r.Helper()
	if _, err := io.Copy(io.Discard, q); errors.Is(err, os.ErrDeadlineExceeded) {
		r.Fatal("the connection stays open")
	}
}

func (r *rig) gauge(name string) (sum int) {
	families, _ := r.metrics.Gather()
	for _, f := range families {
		for _, m := range f.Metric {
			if f.GetName() == name {
				sum += int(m.GetGauge().GetValue())
			}
		}
	}
	return sum
}

func (r *rig) until(what string, holds func() bool) {
	r.Helper()
	poll.Wait{Limit: testTimeout, Every: time.Millisecond}.Until(r, what, holds)
}

func filled(b byte, n int) []byte { return bytes.Repeat([]byte{b}, n) }

func identify(what, namespace uint32) nvmetest.Command {
	return nvmetest.Command{Opcode: wire.OpIdentify, Namespace: namespace, Dwords: [6]uint32{what}, Data: make([]byte, wire.PageSize)}
}

// deallocate takes pairs of a first block and a count.
func deallocate(ranges ...[2]uint64) nvmetest.Command {
	c := nvmetest.Command{Opcode: wire.OpDataset, Namespace: 1, Dwords: [6]uint32{uint32(len(ranges) - 1), wire.DatasetDeallocate}}
	for _, r := range ranges {
		c.Data = le.AppendUint64(le.AppendUint64(c.Data, r[1]<<32), r[0])
	}
	return c
}

// heldChunks keeps the operations that match until release.
type heldChunks struct {
	backend.Chunks
	mu      sync.Mutex
	matches func(*backend.Op) bool
	held    []*backend.Op
}

func (c *heldChunks) hold(matches func(*backend.Op) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.matches = matches
}

func (c *heldChunks) isHolding() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.held) > 0
}

func (c *heldChunks) Try(op *backend.Op) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.matches == nil && c.Chunks.Try(op)
}

func (c *heldChunks) Submit(op *backend.Op) {
	c.mu.Lock()
	holds := c.matches != nil && c.matches(op)
	if holds {
		c.held = append(c.held, op)
	}
	c.mu.Unlock()
	if !holds {
		c.Chunks.Submit(op)
	}
}

func (c *heldChunks) release() {
	c.mu.Lock()
	held := c.held
	c.matches, c.held = nil, nil
	c.mu.Unlock()
	for _, op := range held {
		c.Chunks.Submit(op)
	}
}
