package bench

import (
	"context"
	"math/rand/v2"
	"runtime"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume"
)

// testCase is one row to measure.
type testCase struct {
	op        backend.OpKind
	blockSize int64
	depth     int
	time      time.Duration
}

// Latencies are kept with three digits, from 1 ns to maxLatency; a slower
// request counts as that.
const (
	maxLatency    = time.Minute
	latencyDigits = 3
)

// driver does what a front end's connection does: it takes a buffer, tries
// the request inline, and submits it if that would block. It keeps up to a
// fixed number of requests in flight. One goroutine uses it.
type driver struct {
	handle *gateway.Handle
	op     backend.OpKind
	free   []*request
	// done receives the completed ones; it has room for all of them.
	done     chan *request
	inFlight int
	inline   int64
	latency  *hdrhistogram.Histogram
	err      error
}

// request is a request and its clock.
type request struct {
	volume.Request
	driver   *driver
	buffer   *gateway.Buffer
	started  time.Time
	finished time.Time
}

// RequestDone implements volume.Completer.
func (r *request) RequestDone(*volume.Request) {
	r.finished = time.Now()
	r.driver.done <- r
}

func newDriver(handle *gateway.Handle, op backend.OpKind, depth int) *driver {
	d := &driver{
		handle: handle, op: op, done: make(chan *request, depth),
		latency: hdrhistogram.New(1, int64(maxLatency), latencyDigits),
	}
	for range depth {
		d.free = append(d.free, &request{driver: d})
	}
	return d
}

// one starts a request, waiting for another to end when all are in flight.
func (d *driver) one(ctx context.Context, off, length int64) error {
	for len(d.free) == 0 {
		d.awaitOne()
	}
	started := time.Now()
	buffer := d.handle.TryBuffer(length)
	for buffer == nil && d.inFlight > 0 {
		d.awaitOne()
		buffer = d.handle.TryBuffer(length)
	}
	if buffer == nil {
		var err error
		if buffer, err = d.handle.Buffer(ctx, length); err != nil {
			return err
		}
	}
	r := d.free[len(d.free)-1]
	d.free = d.free[:len(d.free)-1]
	r.Reset()
	r.started, r.buffer = started, buffer
	r.Op, r.Off, r.Len, r.Done = d.op, off, length, r
	if d.op == backend.OpRead {
		d.handle.PrepareRead(buffer, off, length)
	}
	if length > 0 {
		r.Data = buffer.Data[:length]
	}
	if d.handle.Try(&r.Request) {
		r.finished = time.Now()
		d.inline++
		d.finish(r)
	} else {
		d.inFlight++
		d.handle.Submit(&r.Request)
	}
	return d.err
}

// awaitOne waits for one submitted request.
func (d *driver) awaitOne() {
	r := <-d.done
	d.inFlight--
	d.finish(r)
}

func (d *driver) finish(r *request) {
	if r.Err != nil && d.err == nil {
		d.err = r.Err
	}
	// The only possible error is a value out of range, which min rules out.
	_ = d.latency.RecordValue(min(max(1, int64(r.finished.Sub(r.started))), int64(maxLatency)))
	r.buffer.Release()
	r.buffer = nil
	d.free = append(d.free, r)
}

// drain waits for all requests in flight and returns the first error of any.
func (d *driver) drain() error {
	for d.inFlight > 0 {
		d.awaitOne()
	}
	return d.err
}

// close leaves nothing in flight, whatever happened before.
func (d *driver) close() { _ = d.drain() }

// measure runs one case at random aligned offsets.
func measure(ctx context.Context, handle *gateway.Handle, c testCase) (Row, error) {
	d := newDriver(handle, c.op, c.depth)
	defer d.close()
	blocks := handle.Info().Size / c.blockSize
	random := rand.New(rand.NewPCG(1, uint64(c.depth))) // the same offsets in every run

	runtime.GC()
	before, err := usedResources()
	if err != nil {
		return Row{}, err
	}
	for end := before.at.Add(c.time); time.Now().Before(end) && ctx.Err() == nil; {
		if err := d.one(ctx, random.Int64N(blocks)*c.blockSize, c.blockSize); err != nil {
			return Row{}, err
		}
	}
	if err := d.drain(); err != nil {
		return Row{}, err
	}
	after, err := usedResources()
	if err != nil {
		return Row{}, err
	}
	if err := ctx.Err(); err != nil {
		return Row{}, err
	}
	return d.row(c, before, after), nil
}

func (d *driver) row(c testCase, before, after resources) Row {
	seconds := after.at.Sub(before.at).Seconds()
	n := d.latency.TotalCount()
	iops := float64(n) / seconds
	return Row{
		Op: c.op.String(), BlockSize: c.blockSize, Depth: c.depth,
		Seconds: seconds, Requests: n, Inline: d.inline,
		IOPS: iops, BytesPerSecond: iops * float64(c.blockSize),
		P50: d.latency.ValueAtQuantile(50), P95: d.latency.ValueAtQuantile(95),
		P99: d.latency.ValueAtQuantile(99), P999: d.latency.ValueAtQuantile(99.9), Max: d.latency.Max(),
		CPUPerIO:    float64(after.cpu-before.cpu) / float64(n),
		AllocsPerIO: float64(after.allocs-before.allocs) / float64(n),
	}
}

// resources is what the process has used up to a moment.
type resources struct {
	at     time.Time
	cpu    time.Duration
	allocs uint64
}

func usedResources() (resources, error) {
	var r unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &r); err != nil {
		return resources{}, err
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return resources{
		at:     time.Now(),
		cpu:    time.Duration(unix.TimevalToNsec(r.Utime) + unix.TimevalToNsec(r.Stime)),
		allocs: m.Mallocs,
	}, nil
}
