package control

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/pki"
)

// One remote caller must not take the gateway from the others. These limits count at each gateway, for all certificates
// of a tenant together. An admin has adminFactor times as much.
const (
	callsPerSecond = 20
	callsAtOnce    = 32
	tasksAtOnce    = 4
	adminFactor    = 10
	// changeCost is for how many calls a tenant's change counts, since all replicas must make it durable.
	changeCost = 10
)

// callBurst is raised by a test that makes every call many times.
var callBurst = 400

// callerLimits has a *callerLoad for each tenant, and for each other name in a certificate that has called.
type callerLimits struct{ byName sync.Map }

type callerLoad struct {
	factor int
	rate   *rate.Limiter
	// calls are in progress, and starting counts those of them that will start a task.
	calls, starting atomic.Int64
}

func (l *callerLimits) of(by backend.RemoteCaller) *callerLoad {
	key, factor := [2]string{by.Role, by.Name}, 1
	switch pki.Role(by.Role) {
	case pki.Tenant:
		key[1] = backend.TenantOfCertificate(by.Name)
	case pki.Admin:
		factor = adminFactor
	}
	load, _ := l.byName.LoadOrStore(key, &callerLoad{factor: factor, rate: rate.NewLimiter(rate.Limit(factor*callsPerSecond), factor*callBurst)})
	return load.(*callerLoad)
}

// BeginRequest counts a request of a remote caller until done is called. It returns backend.ErrOverload beyond the caller's limits.
func (r *Remote) BeginRequest(by backend.RemoteCaller) (done func(), err error) {
	load := r.limits.of(by)
	if !load.rate.Allow() {
		return nil, backend.OverRate("this caller may make %d requests a second, and fewer changes: try again in a second", load.factor*callsPerSecond)
	}
	if load.calls.Add(1) > int64(load.factor*callsAtOnce) {
		load.calls.Add(-1)
		return nil, backend.OverRate("this caller may make %d requests at once: wait for the others", load.factor*callsAtOnce)
	}
	return func() { load.calls.Add(-1) }, nil
}

var (
	taskDescriptor        = (*controlpb.Task)(nil).ProtoReflect().Descriptor()
	taskServiceDescriptor = taskDescriptor.ParentFile().Services().ByName("Tasks")
)

// limitWork counts a tenant's change against its rate, and refuses a call that would start too many tasks.
func (r *Remote) limitWork(ctx context.Context, m method) (release func(), err error) {
	by := backend.RemoteCallerOf(ctx)
	if by.Tenant.Name == "" || rules[m.MethodName].level == viewers {
		return func() {}, nil
	}
	r.limits.of(by).rate.ReserveN(time.Now(), changeCost-1)
	if m.description.Output() != taskDescriptor || m.description.Parent() == taskServiceDescriptor {
		return func() {}, nil
	}
	starting := &r.limits.of(by).starting
	unfinished := starting.Add(1)
	tasks, err := r.Tasks.List(ctx)
	for _, t := range tasks {
		if t.IsVisible(ctx) && !t.State.Ended() {
			unfinished++
		}
	}
	if err == nil && unfinished > tasksAtOnce {
		err = fmt.Errorf("%w: a tenant may have %d unfinished tasks: wait for one in `task list`, or cancel it", backend.ErrBusy, tasksAtOnce)
	}
	if err != nil {
		starting.Add(-1)
		return nil, err
	}
	return func() { starting.Add(-1) }, nil
}
