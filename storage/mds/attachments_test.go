package mds

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestClientWithoutALeaseGuardsItsVolumeUntilItLeavesOrFallsSilent(t *testing.T) {
	const ttl = 10 * time.Second
	ctx, db, now := t.Context(), store.NewMemory(), time.Now()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	start := func() *MDS {
		m, err := New(db, Options{LeaseTTL: ttl, Now: func() time.Time { return now }})
		check(err)
		return m
	}
	m := start()
	v, err := m.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1 << 20})
	check(err)
	guest := attach.Client{Kind: attach.Guest, Name: "pid:7", State: attach.Standby, Guards: true}
	report := func(sequence uint64, clients ...attach.Client) error {
		return m.ReportAttachments(ctx, []attach.Report{{Volume: v.ID, Gateway: "b", Process: 1, Sequence: sequence, Clients: clients}})
	}
	want := func(when, names string) {
		t.Helper()
		v.Name += "x"
		if _, err := m.RenameVolume(ctx, v.ID, v.Name); names == "" && err != nil || names != "" && !(errors.Is(err, backend.ErrBusy) && strings.Contains(err.Error(), names)) {
			t.Errorf("%s: %v", when, err)
		}
	}
	check(report(1, guest))
	want("with a guest", `guest pid:7 (standby) at "b"`)
	m = start()
	want("before a new MDS has heard the gateway", `at "b"`)
	check(errors.Join(report(3), report(2, guest)))
	want("after a withdrawal and a late report", "")
	m = start()
	want("at the next MDS", "")
	check(report(4, guest))
	now = now.Add(ttl)
	want("when the gateway is silent", "")
	check(m.ReportAttachments(ctx, nil))
	m = start()
	want("at the MDS after that", "")
	guest.Name = "\x1b[2J"
	if !errors.Is(report(5, guest), backend.ErrInvalid) {
		t.Error("a name with a control character is accepted")
	}
}
