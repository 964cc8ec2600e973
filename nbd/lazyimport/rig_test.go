package lazyimport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/volume"
)

// rig is a gateway on a data directory that imports the disk of a server as a volume.
type rig struct {
	*Service
	t      *testing.T
	server *server
	store  *embedded.Backend
	// model is what the volume must hold.
	model     []byte
	spec      backend.VolumeSpec
	uri, host string
	// older makes the next gateway take every source for a backup, as releases 2 and 3 do.
	older  bool
	task   task.Task
	handle *gateway.Handle
	stop   func()
}

func withRig(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, server: newServer(t), uri: "nbd://127.0.0.1/disk", stop: func() {}}
		r.model = bytes.Clone(r.server.data)
		r.spec = backend.VolumeSpec{Name: "v", Geometry: backend.Geometry{ChunkSize: 2 * mib, SegmentSize: 4 * mib}}
		var err error
		r.store, err = embedded.Open(t.TempDir(), embedded.Options{})
		r.ok(nil, err)
		defer func() { r.stop(); r.ok(nil, r.store.Close()) }()
		r.restart()
		test(r)
	})
}

func (r *rig) restart() {
	r.stop()
	meta, log := r.store.Meta(), slog.New(slog.DiscardHandler)
	sources, open := NewSources(meta, r.host, log), backup.NewReaders(meta, log).Open
	sources.dial = r.server.dial
	if !r.older {
		open = sources.Or(open)
	}
	g := gateway.New(meta, r.store.Chunks(), gateway.Options{Backup: open, Deadline: 5 * time.Minute})
	r.Service = New(g, sources, task.New(meta, task.Options{Owner: "gateway", Host: r.host}))
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { r.tasks.Serve(ctx) })
	r.stop = func() {
		cancel()
		serving.Wait()
		if r.handle != nil {
			r.handle.Release()
			r.handle = nil
		}
		r.ok(nil, g.Close(context.Background()))
		synctest.Wait()
	}
}

func (r *rig) ok(_ any, err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) is(err, want error) {
	r.t.Helper()
	if !errors.Is(err, want) {
		r.t.Fatalf("got %v, want %v", err, want)
	}
}

func (r *rig) start(acceptChanged bool) error {
	t, err := r.Start(r.t.Context(), r.uri, r.spec, acceptChanged)
	if err == nil {
		r.task = t
	}
	return err
}

// startAndCopyHalf returns between the two rounds of the task.
func (r *rig) startAndCopyHalf() {
	r.is(r.start(false), nil)
	time.Sleep(pieceDelay + time.Second)
	if t := r.wait(0); t.Position <= earlyZeros || t.Position > late {
		r.t.Fatalf("the task is %+v", t)
	}
}

func (r *rig) wait(limit time.Duration) task.Task {
	t, err := r.tasks.Wait(r.t.Context(), r.task.ID, limit)
	r.ok(nil, err)
	return t
}

func (r *rig) cancel() {
	r.ok(r.tasks.Cancel(r.t.Context(), r.task.ID))
	r.wait(time.Minute)
}

// finish waits for the task, and compares the volume without the server.
func (r *rig) finish() {
	r.t.Helper()
	if t := r.wait(5 * time.Minute); t.State != task.Done {
		r.t.Fatalf("the task is %+v", t)
	}
	synctest.Wait()
	if len(r.server.slot) > 0 || len(r.sources.Troubles()) > 0 {
		r.t.Errorf("%d connections and the troubles %v are left", len(r.server.slot), r.sources.Troubles())
	}
	r.server.restart(func() { r.server.away = true })
	r.is(<-r.read(0, int64(len(r.model))), nil)
}

func (r *rig) open() *gateway.Handle {
	if r.handle == nil {
		var err error
		r.handle, err = r.gateway.Open(r.t.Context(), r.spec.Name)
		r.ok(nil, err)
	}
	return r.handle
}

type completer func(*volume.Request)

func (c completer) RequestDone(q *volume.Request) { c(q) }

// read starts a read, which fails if it differs from the model.
func (r *rig) read(off, length int64) <-chan error {
	return r.submit(backend.OpRead, off, length, bytes.Repeat([]byte{0xee}, int(length)))
}

// change starts a write, a trim or a zeroing, and applies it to the model.
func (r *rig) change(op backend.OpKind, off, length int64) <-chan error {
	var data []byte
	clear(r.model[off : off+length])
	if op == backend.OpWrite {
		data = bytes.Repeat([]byte{byte(off) | 1}, int(length))
		copy(r.model[off:], data)
	}
	return r.submit(op, off, length, data)
}

func (r *rig) submit(op backend.OpKind, off, length int64, data []byte) <-chan error {
	done := make(chan error, 1)
	r.open().Submit(&volume.Request{Op: op, Off: off, Len: length, Data: data, Arrived: volume.Now(), Done: completer(func(q *volume.Request) {
		if q.Err == nil && op == backend.OpRead && !bytes.Equal(data, r.model[off:off+length]) {
			q.Err = fmt.Errorf("wrong data in %d bytes at %d", length, off)
		}
		done <- q.Err
	})})
	return done
}

// atOnce requires that a request succeeds while no time passes.
func (r *rig) atOnce(done <-chan error) {
	r.t.Helper()
	synctest.Wait()
	if len(done) == 0 {
		r.t.Fatal("the request waits")
	}
	r.is(<-done, nil)
}

// wantTrouble requires a trouble with these words, without a gap, for longer than any timeout.
func (r *rig) wantTrouble(words string) {
	r.t.Helper()
	time.Sleep(slowCall + pieceDelay)
	testkit.ExpectProblem(r.t, testkit.ProblemsOf(r.sources.Troubles()), problem.SourceAway, "v")
	for range 30 {
		if found := r.sources.Troubles(); len(found) != 1 || !strings.Contains(found[0].What, words) {
			r.t.Fatalf("the troubles are %v, want %q", found, words)
		}
		time.Sleep(time.Second)
	}
}
