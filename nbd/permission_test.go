package nbd_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/client"
)

// permissions are those of vm1: "r", "rw" or nothing for each volume. Some only show after a second look.
type permissions struct {
	nbd.Access // no mirror comes
	mu         sync.Mutex
	known      map[string]string
	fresh      map[string]string
}

func (p *permissions) May(client, volume string, _ backend.VolumeID) (read, write bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	may := p.known[volume]
	return client == "vm1" && may != "", client == "vm1" && may == "rw"
}

func (p *permissions) Check(_ context.Context, client, volume string, id backend.VolumeID) (read, write bool) {
	if may := p.fresh[volume]; may != "" {
		p.set(volume, may)
	}
	return p.May(client, volume, id)
}

func (p *permissions) set(volume, may string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.known[volume] = may
}

func TestAClientUsesTheVolumesThatItMay(t *testing.T) {
	access := &permissions{known: map[string]string{testVolume: "rw", "looks": "r"}, fresh: map[string]string{"new": "rw"}}
	volumes := []backend.VolumeSpec{}
	for _, name := range []string{testVolume, "looks", "new", "secret"} {
		volumes = append(volumes, backend.VolumeSpec{Name: name, Size: testSize, Geometry: testGeometry(testBlock)})
	}
	log := &syncBuffer{}
	options := nbd.Options{StallTimeout: time.Second, Logger: slog.New(slog.NewTextHandler(log, nil))}
	refusals := &syncBuffer{}
	options.Refused = func(client, _, volume string) { fmt.Fprintln(refusals, client, volume) }
	defer func() {
		if got := refusals.String(); !strings.Contains(got, "vm1 secret") || strings.Contains(got, "looks") {
			t.Errorf("the refusals are %q", got)
		}
	}()
	tg := serve(t, setup{network: "tcp", tls: tlsRequired, access: access, volumes: volumes, nbd: options})

	h := dial(t, tg)
	listed, err := h.List(within(t))
	must(t, err)
	if len(listed) != 2 {
		t.Errorf("lists %+v, want the two volumes that it may use", listed)
	}
	// What there is not, and what there is for others, looks the same.
	for _, name := range []string{"secret", "nothing"} {
		for _, ask := range []func() error{
			func() error { _, err := h.Info(within(t), name); return err },
			func() error { _, err := h.ListMetaContexts(within(t), name); return err },
			func() error { _, err := h.Go(within(t), name); return err },
		} {
			err := ask()
			wantRefusal(t, err, client.RepErrPolicy)
			if !strings.Contains(err.Error(), "volume allow "+name+" --client vm1") {
				t.Errorf("refused with %v", err)
			}
		}
		if said := log.String(); strings.Count(said, "volume="+name+" reason=") != 1 || !strings.Contains(said, "volume allow "+name) {
			t.Errorf("the log must say once why %s was refused:\n%s", name, said)
		}
	}

	w, err := h.Go(within(t), "looks")
	must(t, err)
	if !w.Export.Flags.Has(client.ReadOnly) {
		t.Errorf("flags %#x of a volume that it may only read", w.Export.Flags)
	}
	reader := w.Conn(0)
	defer reader.Close()
	for _, command := range []client.Command{client.CmdWriteZeroes, client.CmdTrim} {
		wantErrno(t, reader.Do(within(t), &client.Request{Command: command, Length: 4096}), 1)
	}
	wantErrno(t, reader.Write(within(t), make([]byte, 4096), 0, 0), 1)
	alive(t, reader)

	w, err = dial(t, tg).Go(within(t), "new") // allowed at another gateway a moment ago
	must(t, err)
	newcomer := w.Conn(0)
	defer newcomer.Close()
	must(t, newcomer.Write(within(t), make([]byte, 4096), 0, 0))

	writer := connect(t, tg, client.StructuredReplies)
	must(t, writer.Write(within(t), make([]byte, 4096), 0, 0))
	access.set(testVolume, "r")
	eventually(t, "who wrote and may no longer is cut off", func() bool { return writer.Read(within(t), make([]byte, 512), 0, 0) != nil })
	alive(t, reader)
	alive(t, newcomer)
}
