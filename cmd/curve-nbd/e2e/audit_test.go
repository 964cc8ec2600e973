package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// wantEvents checks the events that are about volumes, snapshots or keys and have come since the last call. Each is
// given as the beginning of "ACTION SUBJECT DETAIL".
func (g *gateway) wantEvents(after *uint64, certificate string, want ...string) []events.Event {
	g.t.Helper()
	line := func(e events.Event) string {
		return strings.Join(strings.Fields(e.Action+" "+e.Subject+" "+e.Detail), " ")
	}
	var got []events.Event
	g.eventually(fmt.Sprint("too few events for ", want), func() bool {
		got = slices.DeleteFunc(mustJSON[[]events.Event](g, "events", "--limit", "0"), func(e events.Event) bool {
			return e.ID <= *after || e.Source == events.System && e.Action != "refused"
		})
		return len(got) >= len(want)
	})
	if !slices.EqualFunc(got, want, func(e events.Event, want string) bool {
		return strings.HasPrefix(line(e), want) && strings.HasPrefix(e.Certificate, certificate) && (e.Certificate == "") == (certificate == "")
	}) {
		g.t.Fatalf("want %q by %q after event %d:\n%s", want, certificate, *after, g.must("events"))
	}
	*after = got[len(got)-1].ID
	return got
}

var _ = tier.Add(TestStolenGatewayCannotFalsifyEvents, tier.Quick)

func TestStolenGatewayCannotFalsifyEvents(t *testing.T) {
	t.Parallel()
	f := startFleet(t, fleetOptions{copysets: 1, anonymous: true})
	g, ctx := f.serve(), t.Context()
	var seen uint64
	const stolen = "gateway thief"
	thief := newThief(t, f.mds.listen).meta
	mustMake := func(v any, err error) { t.Helper(); must(t, err) }

	// Each ordinary command shows once.
	g.must("volume", "create", "db", "--size", "1M")
	g.must("volume", "snapshot", "create", "db@1")
	g.must("volume", "snapshot", "rm", "db@1")
	g.must("volume", "rm", "db", "--purge")
	g.wantEvents(&seen, "gateway ", "volume create db", "volume snapshot create db@1", "volume snapshot rm db@1", "volume rm db purge")

	// What nobody reports shows too, except for the snapshots of transfers.
	mustMake(thief.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: 1 << 20}))
	for _, name := range []string{pairing.NewName(pairing.KindLent, time.Now()), "backup-0123abcd-1", "monday"} {
		mustMake(thief.CreateSnapshots(ctx, []string{"v@" + name}))
		mustMake(thief.RemoveSnapshot(ctx, "v@"+name))
	}
	lease, err := thief.OpenVolume(ctx, "v", "thief", backend.OpenTakeOver)
	must(t, err)
	must(t, thief.MarkRollback(ctx, lease.Volume.ID, lease.Epoch, true))
	must(t, thief.MarkRollback(ctx, lease.Volume.ID, lease.Epoch, false))
	must(t, thief.CloseVolume(ctx, lease.Volume.ID, lease.Epoch))
	mustMake(thief.RemoveVolume(ctx, "v"))
	for range 2 {
		_, _ = thief.PurgeVolume(ctx, lease.Volume.ID)
	}
	g.wantEvents(&seen, stolen, "volume snapshot rm v@monday", "volume snapshot rollback v", "volume rm v", "volume purge v")

	// A forged event has the thief's certificate, and the time of the MDS.
	forged, _ := json.Marshal(map[string]any{"format": 1, "events": []events.Event{
		{ID: 1, At: time.Now().AddDate(-1, 0, 0), Who: "alice", Action: "pool rm", Certificate: "admin alice", SeenByMDS: true}}})
	mustMake(thief.PutRecord(ctx, "events/head", forged, 0))
	if e := g.wantEvents(&seen, stolen, "pool rm")[0]; e.SeenByMDS || time.Since(e.StoredAt) > time.Hour {
		t.Errorf("the forged event is %+v", e)
	}
	if table := g.must("events", "pool rm"); !strings.Contains(table, stolen) || !strings.Contains(table, "(stored ") {
		t.Errorf("the table is\n%s", table)
	}

	// No certificate changes or deletes a page.
	before := mustJSON[[]events.Event](g, "events", "--limit", "0")
	pages, err := thief.Records(ctx, "events/kept/")
	must(t, err)
	for certificate, meta := range map[string]*remote.Meta{stolen: thief, "admin ": f.meta} {
		_, err := meta.PutRecord(ctx, pages[0].Key, forged, pages[0].Version)
		if gone := meta.DeleteRecord(ctx, pages[1].Key, pages[1].Version); !errors.Is(err, backend.ErrDenied) || !errors.Is(gone, backend.ErrDenied) {
			t.Errorf("%s rewrites a page: %v, and deletes one: %v", certificate, err, gone)
		}
		g.wantEvents(&seen, certificate, "refused PutRecord: not allowed", "refused DeleteRecord: not allowed")
	}
	if after := mustJSON[[]events.Event](g, "events", "--limit", "0"); !slices.Equal(after[:len(before)], before) {
		t.Errorf("the events were %+v, and are %+v", before, after)
	}

	// A loop of refusals leaves only a few events, and does not hide another kind.
	for range 50 {
		_, _ = thief.ExportKeys(ctx, false)
	}
	mustMake(thief.CreateVolume(ctx, backend.VolumeSpec{Name: "w", Size: 1 << 20}))
	made, err := thief.CreateSnapshots(ctx, []string{"w@locked"})
	must(t, err)
	g.eventually("no lock", func() bool { _, err := thief.LockSnapshot(ctx, made[0].ID, time.Hour); return err == nil })
	_, _ = thief.RemoveSnapshot(ctx, "w@locked")
	g.wantEvents(&seen, stolen, append(slices.Repeat([]string{"refused ExportKeys: not allowed"}, 5), "refused w@locked DropSnapshot")...)
}

var _ = tier.Add(TestExportsAndKeysAreEvents, tier.Quick)

func TestExportsAndKeysAreEvents(t *testing.T) {
	t.Parallel()
	g, dir := serve(t, nil, "--data-dir", t.TempDir()), t.TempDir()
	var seen uint64
	g.must("volume", "create", "v", "--size", "1M")
	g.must("volume", "snapshot", "create", "v@1")
	g.must("volume", "export", "v@1", dir+"/snapshot")
	g.must("volume", "copy", "v@1", "copy")
	g.wantEvents(&seen, "", "volume create v", "volume snapshot create v@1", "volume export or copy v@1", "volume export or copy v@1",
		"volume create copy.", "volume rename copy.", "volume copy copy")
	g.must("volume", "export", "v", dir+"/volume")
	g.wantEvents(&seen, "", "volume export or copy v", "volume snapshot rm v@temporary")

	other := serve(t, nil, "--data-dir", t.TempDir())
	g.must("volume", "copy", "copy", "lazy", "--lazy", "--to", other.control)
	if got := mustJSON[[]events.Event](g, "events", "export or copy", "--volume", "copy"); len(got) != 1 {
		t.Errorf("a lazy copy leaves %+v", got)
	}

	seen = 0
	keys := serve(t, nil, "--data-dir", t.TempDir())
	keys.must("key", "export", dir+"/1.key")
	keys.must("key", "rotate", dir+"/2.key")
	keys.must("key", "require")
	keys.must("key", "require", "--off")
	keys.wantEvents(&seen, "", "key export", "key rotate", "key require required", "key require off")
	exported, err := os.ReadFile(dir + "/2.key")
	must(t, err)
	table := keys.must("events")
	if strings.Contains(table, "CERTIFICATE") || slices.ContainsFunc(strings.Fields(string(exported)), func(word string) bool { return len(word) > 30 && strings.Contains(table, word) }) {
		t.Errorf("the table is\n%s", table)
	}
}
