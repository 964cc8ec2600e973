package monitor

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
)

const (
	// mdsCallTimeout bounds a call to an MDS. It is below the time between two reports.
	mdsCallTimeout = 800 * time.Millisecond
	maxProblems    = 20
)

// LoadReporter feeds the samplers with the load of a gateway, and asks them for the load of all.
type LoadReporter struct {
	Owner, Host string
	Local       *Sampler
	// MDS is nil without a cluster.
	MDS   func() []string
	Links *pki.Links
	Meta  backend.Meta // knows the time scale

	mu sync.Mutex
	// conns are the connections to the MDS whose last call has succeeded. The first one has received reports for the
	// longest time. mu guards conns.
	conns []connection
}

type connection struct {
	address string
	*grpc.ClientConn
}

// Run reports the load and the problems every second, or every idleEvery seconds while nothing happens, until ctx ends.
func (r *LoadReporter) Run(ctx context.Context, gw *gateway.Gateway, problems func() []problem.Problem) {
	meter, last, skipped := gw.NewMeter(), new(pb.LoadReport), idleEvery
	for range waits.NowAndTicks(ctx, time.Second) {
		report := r.describe(meter, problems())
		_, _ = r.Local.ReportLoad(ctx, report) // one gateway does not reach the limit
		idle := report.Total == nil && last.Total == nil && len(report.Volumes) == len(last.Volumes) && bytes.Equal(report.ProblemList, last.ProblemList)
		skipped++
		if r.MDS == nil || idle && skipped < idleEvery {
			continue
		}
		last, skipped = report, 0
		var sending sync.WaitGroup
		for _, address := range r.MDS() {
			sending.Go(func() { r.send(ctx, address, report) })
		}
		sending.Wait()
	}
	for _, c := range r.connections() {
		r.drop(c)
	}
}

func (r *LoadReporter) describe(meter *gateway.Meter, problems []problem.Problem) *pb.LoadReport {
	total, volumes := meter.Read()
	report := &pb.LoadReport{Owner: []byte(r.Owner), Host: []byte(r.Host), Total: encode(total)}
	for _, v := range volumes {
		report.Volumes = append(report.Volumes, &pb.LoadReport_Volume{Name: []byte(v.Name), Load: encode(v.Load), Clients: uint32(v.Clients), Throttled: v.Throttled})
	}
	for _, p := range problems[:min(len(problems), maxProblems)] {
		report.Problems = append(report.Problems, []byte(p.Sentence()))
	}
	report.ProblemList = problem.ListOf(problems...).Encode()
	if report.ProblemList == nil {
		report.ProblemList = []byte("[]") // a report without any list is that of an older gateway
	}
	return report
}

func encode(l gateway.Load) *pb.Load {
	if l == (gateway.Load{}) {
		return nil
	}
	return &pb.Load{
		Reads: float32(l.Reads), Writes: float32(l.Writes), ReadBytes: float32(l.ReadBytes), WriteBytes: float32(l.WriteBytes),
		P99Seconds: float32(l.P99.Seconds()), SlowestSeconds: float32(l.Slowest.Seconds()), Queue: float32(l.Queue),
	}
}

func (r *LoadReporter) send(ctx context.Context, address string, report *pb.LoadReport) {
	call := func(ctx context.Context, c pb.RatesClient) error {
		_, err := c.ReportLoad(ctx, report)
		return err
	}
	for _, c := range r.connections() {
		if c.address == address {
			r.try(ctx, c, call)
			return
		}
	}
	if conn, err := endpoint.Connect(r.Links, pki.MDS, address); err == nil && r.try(ctx, connection{address, conn}, call) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.conns = append(r.conns, connection{address, conn})
	}
}

// try drops a connection that fails, since gRPC would wait ever longer before it connects again.
func (r *LoadReporter) try(ctx context.Context, c connection, call func(context.Context, pb.RatesClient) error) bool {
	ctx, cancel := timing.Within(ctx, r.Meta, mdsCallTimeout)
	defer cancel()
	err := call(ctx, pb.NewRatesClient(c))
	if err != nil {
		r.drop(c)
	}
	return err == nil
}

func (r *LoadReporter) connections() []connection {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.conns)
}

func (r *LoadReporter) drop(c connection) {
	c.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.conns = slices.DeleteFunc(r.conns, func(other connection) bool { return other == c })
}

// ask tries the MDS in turn, and reports whether one has answered. It ignores the cancellation of ctx, so that a viewer
// that leaves does not cause a connection to be dropped.
func (r *LoadReporter) ask(ctx context.Context, call func(context.Context, pb.RatesClient) error) bool {
	return slices.ContainsFunc(r.connections(), func(c connection) bool { return r.try(context.WithoutCancel(ctx), c, call) })
}

// loads returns the reports of all gateways, or only that of this gateway with partial if no MDS answers.
func (r *LoadReporter) loads(ctx context.Context) (reports []*pb.LoadReport, partial bool) {
	var list *pb.LoadList
	if r.ask(ctx, func(ctx context.Context, c pb.RatesClient) (err error) {
		list, err = c.ListLoads(ctx, &pb.ListLoadsRequest{}, grpc.MaxCallRecvMsgSize(2*maxReportBytes))
		return err
	}) {
		return list.Gateways, false
	}
	list, _ = r.Local.ListLoads(ctx, nil)
	return list.Gateways, r.MDS != nil
}

// History returns the history of the cluster, or of this gateway if no MDS answers.
func (r *LoadReporter) History(ctx context.Context, req *pb.LoadHistoryRequest) (h *pb.LoadHistory) {
	if !r.ask(ctx, func(ctx context.Context, c pb.RatesClient) (err error) {
		h, err = c.GetLoadHistory(ctx, req)
		return err
	}) {
		h, _ = r.Local.GetLoadHistory(ctx, req)
	}
	return h
}
