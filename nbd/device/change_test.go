package device

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// freezing is a rig whose kernel is in the middle of a change of a's size, for which it
// waits for a request that the volume does not answer before resume.
func freezing(t *testing.T) (r *rig, resume func()) {
	r = newRig(t)
	r.mapped(spec("a"))
	r.mapped(spec("b"))
	frozen := make(chan struct{})
	r.kernel.underWay = func(d *fakeDevice) {
		resume = r.chunks.stall()
		close(frozen)
		if err := write(d.sockets[0]); err != nil {
			t.Errorf("the request under way: %v", err)
		}
	}
	if _, err := r.gateway.ResizeVolume(t.Context(), "a", 16<<20); err != nil {
		t.Fatal(err)
	}
	<-frozen
	t.Cleanup(resume)
	r.until("a request is under way", r.queued)
	return r, resume
}

// queued says that a volume has not answered.
func (r *rig) queued() bool {
	return slices.ContainsFunc(r.gateway.Status().Exports, func(e gateway.ExportStatus) bool { return e.Queued > 0 })
}

// briefly is time enough for what has not to wait.
func briefly(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

// Linux 6.9 stops a device for a change of its size, and answers no other call meanwhile.
func TestNobodyWaitsInAKernelThatChangesADevice(t *testing.T) {
	r, resume := freezing(t)
	r.kernel.breakSocket(0, 1)
	r.kernel.breakSocket(1, 0)
	for name, call := range map[string]func() error{
		"resize":          func() error { return r.Sync(briefly(t), "a") },
		"unmap":           func() error { _, err := r.Unmap(briefly(t), "a", false); return err },
		"unmap by force":  func() error { _, err := r.Unmap(briefly(t), "a", true); return err },
		"unmap another":   func() error { _, err := r.Unmap(briefly(t), "b", true); return err },
		"map yet another": func() error { s := spec("b"); s.Shared = true; _, err := r.Map(briefly(t), s); return err },
	} {
		if err := call(); !errors.Is(err, backend.ErrBusy) || !strings.Contains(err.Error(), "/dev/nbd0") {
			t.Errorf("%s: %v", name, err)
		}
	}
	resume()
	r.until("the connections that broke are replaced", func() bool { return r.kernel.working(0) && r.kernel.working(1) })
	r.until("the device has grown", func() bool { st, _ := r.kernel.State(0); return st.Size == 16<<20 })
	if r.kernel.hung {
		t.Error("a call waited in the kernel")
	}
	for _, volume := range []string{"a", "b"} {
		if _, err := r.Unmap(t.Context(), volume, false); err != nil {
			t.Error(err)
		}
	}
}

func TestManagerEndsWhileTheKernelChangesADevice(t *testing.T) {
	r, _ := freezing(t)
	closed := make(chan error, 1)
	go func() { closed <- r.Close() }()
	select {
	case err := <-closed:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(timeout):
		t.Error("it waits for the kernel")
	}
}

// While the kernel changes a device nobody can save it from its gateway's end, so it
// shall not begin before the volume answers.
func TestVolumeThatStallsIsNotResizedInTheKernel(t *testing.T) {
	r := newRig(t)
	r.mapped(spec("a"))
	resume := r.chunks.stall()
	t.Cleanup(resume)
	written := make(chan error, 1)
	go func() { written <- write(r.kernel.devices[0].sockets[0]) }()
	r.until("the write is under way", r.queued)
	r.kernel.underWay = func(*fakeDevice) {
		if r.chunks.state() != nil {
			t.Error("the kernel is asked while the volume stalls")
		}
	}
	if _, err := r.gateway.ResizeVolume(t.Context(), "a", 16<<20); err != nil {
		t.Fatal(err)
	}
	if err := r.Sync(briefly(t), "a"); !errors.Is(err, backend.ErrBusy) || !strings.Contains(err.Error(), "once the requests under way are answered") {
		t.Errorf("resize: %v", err)
	}
	resume()
	if err := errors.Join(<-written, r.Sync(t.Context(), "a")); err != nil {
		t.Errorf("after the stall: %v", err)
	}
	if st, _ := r.kernel.State(0); st.Size != 16<<20 {
		t.Errorf("the device has %d bytes", st.Size)
	}
}

func TestKernelWaitsForSlowConnections(t *testing.T) {
	config := func(r *rig) (kernel.Config, time.Duration) {
		r.kernel.mu.Lock()
		defer r.kernel.mu.Unlock()
		return r.kernel.devices[0].config, r.kernel.devices[0].resend
	}
	one := spec("a")
	one.Connections, one.Timeout = 1, 7*time.Second
	t.Run("an only one for ever", func(t *testing.T) {
		r := newRig(t)
		r.mapped(one)
		r.until("the kernel knows when to send again", func() bool { c, resend := config(r); return c.Timeout == 0 && resend == one.Timeout })
	})
	t.Run("that an older gateway has made", func(t *testing.T) {
		r := newRig(t)
		r.mapped(one)
		r.kernel.mu.Lock()
		r.kernel.devices[0].config.Timeout, r.kernel.devices[0].resend = one.Timeout, 0
		r.kernel.mu.Unlock()
		r.amend(r.list()[0], func(old *record) { old.LongTimeout = false })
		must(t, r.save())
		r.restart()
		r.until("the kernel knows when to send again", func() bool { c, resend := config(r); return c.Timeout == 0 && resend == one.Timeout })
	})
	t.Run("on a kernel that cannot", func(t *testing.T) {
		r := newRig(t)
		r.kernel.old = true
		d := r.mapped(one)
		if c, _ := config(r); d.Connections != 2 || len(c.Sockets) != 2 || c.Timeout != one.Timeout {
			t.Errorf("mapped %+v with %+v", d, c)
		}
	})
	t.Run("several ever longer", func(t *testing.T) {
		r := newRig(t)
		s := spec("a")
		s.Timeout = time.Second
		r.mapped(s)
		r.kernel.breakSocket(0, 0) // too early for the kernel to have given it up
		r.until("the device works again", r.attached)
		if c, _ := config(r); c.Timeout != s.Timeout {
			t.Errorf("timeout %v after a connection broke", c.Timeout)
		}
		time.Sleep(s.Timeout) // the kernel's patience
		r.kernel.breakSocket(0, 0)
		r.until("the device works again", r.attached)
		if c, _ := config(r); c.Timeout != 2*s.Timeout {
			t.Errorf("timeout %v after the kernel gave a connection up", c.Timeout)
		}
	})
}

func TestBlockSizeSuitsTheVolume(t *testing.T) {
	const gpt = "EFI PART"
	for _, c := range []struct {
		name          string
		volume, asked int64
		gptAt         int64
		want          int64
	}{
		{"the volume's", 4096, 0, -1, 4096},
		{"the volume's, of 512", 512, 0, -1, 512},
		{"that of the table", 4096, 0, 512, 512},
		{"that of the table, of 4096", 512, 0, 4096, 4096},
		{"what was asked for", 4096, 1024, 512, 1024},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t)
			_, err := r.gateway.CreateVolume(t.Context(), backend.VolumeSpec{Name: "v", Size: 1<<20 + 1, Geometry: backend.Geometry{BlockSize: c.volume}})
			must(t, err)
			if c.gptAt >= 0 {
				raw := spec("v")
				raw.BlockSize = 512
				r.mapped(raw)
				must(t, request(r.kernel.devices[0].sockets[0], 1, c.gptAt, []byte(gpt)))
				if _, err := r.Unmap(t.Context(), "v", false); err != nil {
					t.Fatal(err)
				}
			}
			s := spec("v")
			s.BlockSize = c.asked
			if d := r.mapped(s); d.BlockSize != c.want || d.Size != 1<<20+c.want {
				t.Errorf("mapped %+v, want blocks of %d bytes, the last one not full", d, c.want)
			}
		})
	}
}

func TestBlockSizeStays(t *testing.T) {
	r := newRig(t)
	s := spec("a")
	s.BlockSize = 4096
	r.mapped(s)
	r.end()
	records, err := loadState(r.path)
	if err != nil || len(records) != 1 || records[0].BlockSize != 4096 {
		t.Fatalf("%+v, %v", records, err)
	}
	records[0].BlockSize = 0 // as older gateways have written it
	r.kernel.stateTakes = 100 * time.Millisecond
	must(t, saveState(r.path, records))
	r.restart()
	r.until("the device works again", r.attached)
	if _, err := r.gateway.ResizeVolume(t.Context(), "a", 16<<20+1); err != nil {
		t.Fatal(err)
	}
	must(t, r.Sync(t.Context(), "a"))
	if d := r.Devices()[0]; d.BlockSize != 4096 || d.Size != 16<<20+4096 {
		t.Errorf("after a restart and a resize: %+v", d)
	}
}
