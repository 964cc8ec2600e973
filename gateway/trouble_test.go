package gateway

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

func (f *failing) fail(volume string, err error, times int) {
	var t Tally
	for range times {
		t.Add(backend.OpWrite, 4096, err)
	}
	if t.failures != nil {
		f.note(volume, t.failures)
	}
}

// The log must tell of a disk in trouble, and must not be filled by it.
func TestFailingRequestsAreLoggedAtGrowingIntervals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		f := failing{log: slog.New(slog.NewTextHandler(&log, nil))}
		full := fmt.Errorf("%w: chunk 1", backend.ErrNoSpace)
		f.fail("v", full, 3)
		for range 1000 { // 100 s
			time.Sleep(100 * time.Millisecond)
			f.fail("v", full, 1)
		}
		if troubles := f.list(); len(troubles) != 1 || troubles[0].Requests != 1003 || troubles[0].Volume != "v" {
			t.Errorf("troubles are %v", troubles)
		}
		testkit.ExpectProblem(t, []problem.Problem{f.list()[0].Problem}, problem.VolumeErrors, "v")
		time.Sleep(time.Minute)
		if troubles := f.list(); len(troubles) != 0 {
			t.Errorf("troubles are %v after a minute without", troubles)
		}
		synctest.Wait()
		var got []string
		for _, m := range regexp.MustCompile(`level=(\w+) msg="([^"]+)"`).FindAllStringSubmatch(log.String(), -1) {
			got = append(got, m[1]+" "+m[2])
		}
		want := []string{"ERROR requests fail", "ERROR requests still fail", "ERROR requests still fail", "INFO requests fail no more"}
		if !slices.Equal(got, want) || !strings.Contains(log.String(), "failed=1003") {
			t.Errorf("log:\n%s", log.String())
		}
	})
}

func TestOnlyWhatIsNoFaultOfTheClientIsATrouble(t *testing.T) {
	for _, c := range []struct {
		err  error
		want cause
	}{
		{backend.ErrInvalid, causeClient},
		{fmt.Errorf("allocate a segment: %w", backend.ErrUnreachable), causeIO},
		{fmt.Errorf("allocate a segment: %w", backend.ErrBusy), causeIO},
		{context.DeadlineExceeded, causeIO},
		{backend.ErrNotSupported, causeClient},
		{backend.ErrClosed, causeClient},
		{backend.ErrStaleEpoch, causeClient},
		{ErrReadOnly, causeClient},
		{errors.New("a rule of the protocol"), causeClient},
		{backend.ErrReadOnly, causeReadOnly},
		{backend.ErrNoSpace, causeSpace},
		{backend.ErrChecksum, causeDamage},
		{backend.ErrIO, causeIO},
		{fmt.Errorf("%w: sync: %w", backend.ErrIO, backend.ErrReadOnly), causeReadOnly},
	} {
		if got := causeOf(c.err); got != c.want {
			t.Errorf("%v: cause %d, want %d", c.err, got, c.want)
		}
	}
}

type fakeDisk struct {
	readOnly bool
	troubles []backend.Trouble
	looks    int
}

func (d *fakeDisk) ReadOnly() bool              { return d.readOnly }
func (d *fakeDisk) Troubles() []backend.Trouble { return d.troubles }
func (d *fakeDisk) CheckDisk()                  { d.looks++ }

func TestClientsHearThatTheDiskHasTurnedReadOnly(t *testing.T) {
	disk := &fakeDisk{}
	g := newGateway(t, Options{Disk: disk})
	first := mustOpen(t, g, "v")
	defer first.Release()
	if first.Info().ReadOnly {
		t.Error("read-only though the disk is not")
	}
	disk.readOnly, disk.troubles = true, []backend.Trouble{{What: "the file system is read-only", Since: time.Unix(7, 0)}}
	looks := disk.looks
	second := mustOpen(t, g, "v")
	defer second.Release()
	if !second.Info().ReadOnly || disk.looks == looks {
		t.Error("the next client is not told")
	}
	s := g.Status()
	if !s.ReadOnly || len(s.Troubles) != 1 || s.Troubles[0].What != disk.troubles[0].What || s.Troubles[0].Since != disk.troubles[0].Since {
		t.Errorf("status: read-only %v, troubles %v", s.ReadOnly, s.Troubles)
	}
}
