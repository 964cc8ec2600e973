package daemon

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/monitor"
	"github.com/opencurve/curve-nbd/pki"
)

// startMonitor starts the views and the audit log of a gateway.
func (p *gatewayParts) startMonitor(s *server) {
	reporter := &monitor.LoadReporter{Owner: p.config.Store.Owner, Host: pki.HostName(), Local: monitor.NewSampler(), Links: p.store.Links, Meta: p.store.Meta}
	if p.store.Cluster != nil {
		reporter.MDS = p.store.Cluster.Addresses
	}
	p.monitor = monitor.New(monitor.Options{
		Gateway: p.gw, Store: p.store, Rates: reporter, Events: p.events, Control: p.config.Control, Version: p.config.Version,
		Site: site.Find(p.config.ConfigFile, p.store.Dir), Serving: s.ready.ready.Load, Mirror: p.tasks.mirrors.Load().Find,
		Tasks: func(ctx context.Context) ([]task.Task, error) { return p.tasks.runner.List(ctx) },
	})
	s.running.pushClose("monitor", p.monitor.Close)
	s.keepRunning("events", p.events.Run)
	s.metrics.MustRegister(health.Collector(p.monitor.OwnProblems), p.monitor.TenantCollector())
	s.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "curve_schedules_failing", Help: "Schedules whose last turn has failed."},
		func() float64 { return float64(len(p.tasks.troubles())) }))
	if p.store.Local != nil && p.store.Dir != "" {
		s.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "curve_gateway_disk_used_ratio", Help: "Used share of the file system of the data directory."},
			func() float64 {
				c := monitor.DiskCapacity(p.store.Dir)
				return float64(c.UsedBytes) / float64(max(c.UsableBytes, 1))
			}))
	}
}

// reviewedStatus is the gateway as commands see it. It adds to each trouble its location and whether it is muted.
type reviewedStatus struct {
	usersSnapshots
	monitor *monitor.Monitor
	tls     *nbdTLS
}

func (r reviewedStatus) Status() gateway.Status {
	s := r.monitor.Reviewed(r.usersSnapshots.Status())
	if required := r.tls.required.Load(); required != nil {
		s.SecureNBD = *required
	}
	return s
}

// audit intercepts the calls on the control socket and at the API.
func (p *gatewayParts) audit(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	reply, err := p.events.Audit(events.GatewayCalls, events.ByGatewayCaller)(ctx, req, info, handler)
	if err == nil {
		p.monitor.Changed(info.FullMethod, reply)
		if v, ok := reply.(*pb.Volume); ok && slices.Contains(namingCalls, info.FullMethod) {
			p.inheritSchedules(ctx, string(v.GetName()))
		}
	} else if backup, ok := req.(*controlpb.CreateBackupRequest); ok { // no task will report this failure
		p.backupsRefused.Inc()
		p.events.Add(events.ByGatewayCaller(ctx, events.Event{Source: events.Person, Action: "backup refused", Subject: backup.GetVolumeOrSnapshot()}))
	}
	return reply, err
}

// namingCalls may bring a volume into a directory.
var namingCalls = []string{
	controlpb.Control_CreateVolume_FullMethodName, controlpb.Control_RenameVolume_FullMethodName, controlpb.Control_RecoverVolume_FullMethodName,
	controlpb.Layers_CloneVolume_FullMethodName, controlpb.Layers_CloneUnchanged_FullMethodName,
}

// inheritSchedules gives a volume the schedules of its directory.
func (p *gatewayParts) inheritSchedules(ctx context.Context, volume string) {
	if err := p.tasks.schedules.Load().Inherit(ctx, volume); err != nil {
		p.config.Log.Warn("a volume will get the schedules of its directory later", "volume", volume, "error", err)
	}
}

// viewerCertificates reads the certificates for the page when the first client asks for TLS. So a gateway that
// only exports metrics needs none.
func (s *server) viewerCertificates(on net.Addr, cluster *pki.Links) func() (*pki.Source, error) {
	var mu sync.Mutex
	var source *pki.Source
	opened, say := make(chan *pki.Source, 1), rate.Sometimes{Interval: time.Minute}
	s.keepRunning("certificates of the page", func(ctx context.Context) {
		select {
		case source := <-opened:
			source.Follow(ctx)
		case <-ctx.Done():
		}
	})
	return func() (_ *pki.Source, err error) {
		mu.Lock()
		defer mu.Unlock()
		if source != nil {
			return source, nil
		}
		if source, err = s.config.TLS.ForGateway([]net.Addr{on}, cluster, s.log); err != nil {
			say.Do(func() {
				s.log.Warn("the page has no https: run `curve-nbd cert server NAME --role viewer`", "error", err)
			})
			return nil, err
		}
		opened <- source
		return source, nil
	}
}
