package guarantees

import (
	"bytes"
	"context"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/volume"
)

// These methods do at a machine's gateway what the commands of an operator do.

func (m *machine) info() backend.VolumeInfo {
	m.Helper()
	v, err := m.gateway.Volume(m.ctx, m.volume)
	must(m, err)
	return v
}

// wantStored checks the first block without the front end.
func (m *machine) wantStored(word string) {
	m.Helper()
	if got, err := m.gateway.Head(m.ctx, m.volume, blockSize); err != nil || !bytes.Equal(got, block(word)) {
		m.Fatalf("the volume has %.16q with error %v, want %q", got, err, word)
	}
}

// withTasks calls do while the gateway runs tasks. Their records are private, or the gateways of other cells would run them.
func (m *machine) withTasks(do func(*volumetask.Service, *task.Runner)) {
	m.Helper()
	home, err := embedded.OpenMemory(embedded.Options{Log: quiet})
	must(m, err)
	defer home.Close()
	runner := task.New(home.Meta(), task.Options{Owner: m.name, Logger: m.logger()})
	service := volumetask.New(m.gateway, runner)
	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	serving.Go(func() { runner.Serve(ctx) })
	do(service, runner)
}

// runTask returns the error of a task that is refused. One that has started must succeed.
func (m *machine) runTask(start func(*volumetask.Service) (task.Task, error)) (refusal error) {
	m.Helper()
	m.withTasks(func(s *volumetask.Service, r *task.Runner) {
		var started task.Task
		if started, refusal = start(s); refusal != nil {
			return
		}
		if ended, err := r.Wait(m.ctx, started.ID, testTimeout); err != nil || !ended.State.Ended() || ended.Error != "" {
			m.Fatalf("the task is %+v, with error %v", ended, err)
		}
	})
	return refusal
}

// snapshot writes "original" to the volume, which must have no clients, and returns the name of a snapshot of that.
func (m *machine) snapshot() string {
	m.fill("original")
	name := m.volume + "@s"
	m.withTasks(func(s *volumetask.Service, _ *task.Runner) { must(m, errorOf(s.CreateSnapshots(m.ctx, of(name)))) })
	return name
}

// useClone replaces the cell's volume by a clone that reads "original" from the returned snapshot.
func (m *machine) useClone() (source string) {
	source = m.snapshot()
	m.volume += "-clone"
	m.withTasks(func(s *volumetask.Service, _ *task.Runner) { must(m, errorOf(s.CloneVolume(m.ctx, source, m.volume))) })
	return source
}

func (m *machine) flatten() {
	m.Helper()
	must(m, m.runTask(func(s *volumetask.Service) (task.Task, error) { return s.StartFlatten(m.ctx, m.volume) }))
}

func (m *machine) move() {
	m.Helper()
	must(m, m.runTask(func(s *volumetask.Service) (task.Task, error) { return s.StartMove(m.ctx, m.volume, otherPool) }))
}

func (m *machine) rollBack(snapshot string) error {
	return m.runTask(func(s *volumetask.Service) (task.Task, error) { return s.StartRollback(m.ctx, snapshot, true) })
}

func (m *machine) purge() error { return errorOf(m.gateway.RemoveVolume(m.ctx, m.volume, true)) }

// lists returns a client of the cell's front end that the gateway shows at a machine, or nil, and whether it claims to see all.
func (m *machine) lists(at *machine) (listed *attach.Client, everywhere bool) {
	reports, everywhere, err := m.gateway.Attachments(m.ctx, m.info().ID)
	must(m, err)
	for _, r := range reports {
		for _, c := range r.Clients {
			if r.Gateway == at.name && c.Kind == m.front.kind {
				return &c, everywhere
			}
		}
	}
	return nil, everywhere
}

// fill writes a word to the first block without the front end.
func (m *machine) fill(word string) {
	m.submit(&volume.Request{Op: backend.OpWrite, Len: blockSize, Data: block(word)})
}

func (m *machine) trimAll() { m.submit(&volume.Request{Op: backend.OpTrim, Len: m.kind.size}) }

// submit serves a request under the gateway's present open, if it has one.
func (m *machine) submit(r *volume.Request) {
	h, err := m.gateway.Open(m.ctx, m.volume)
	must(m, err)
	defer h.Release()
	done := make(completion, 1)
	r.Done = done
	h.Submit(r)
	must(m, <-done)
}

type completion chan error

// RequestDone implements volume.Completer.
func (c completion) RequestDone(r *volume.Request) { c <- r.Err }
