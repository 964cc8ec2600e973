package health

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

// heard returns the problems as a viewer sees them that reads the mutes from the store.
func heard(t *testing.T, store backend.RecordStore, at time.Time, all ...problem.Problem) []problem.Problem {
	ledger, err := NewRecordsReader(store).Read(t.Context())
	must(t, err)
	return Evidence{Own: all, Records: ledger}.Problems(at)
}

func TestMuteCoversOneProblemAsItWas(t *testing.T) {
	store, present := newStore(t), threeMachines(site.Package).lose("cs1", "cs2").Problems(now)
	muted, err := Mute(t.Context(), store, present, problem.ChunkserverDown, "cs1", time.Hour, now)
	must(t, err)
	if len(muted) != 1 || muted[0].MutedUntil != "2027-01-01T13:00:00Z" {
		t.Fatalf("muted %#v", muted)
	}
	wantNames(t, "another subject", heard(t, store, now, present...), "chunkserver-down cs2, chunkserver-down cs1 (muted)")
	for at, want := range map[time.Duration]string{time.Hour - time.Second: " (muted)", time.Hour: "", -2 * longestMute: ""} {
		wantNames(t, "after "+at.String(), heard(t, store, now.Add(at), present[0]), "chunkserver-down cs1"+want)
	}
	for name, c := range map[string]struct {
		change func(*problem.Problem)
		muted  bool
	}{
		"other words":    {func(p *problem.Problem) { p.What = "gone" }, true},
		"fewer copysets": {func(p *problem.Problem) { p.Facts.Copysets-- }, true},
		"more copysets":  {func(p *problem.Problem) { p.Facts.Copysets++ }, false},
		"more volumes":   {func(p *problem.Problem) { p.Facts.Volumes++ }, false},
		"a fuller disk":  {func(p *problem.Problem) { p.Facts.UsedPercent++ }, false},
		"more severe":    {func(p *problem.Problem) { p.Severity = problem.Outage }, false},
		"another kind":   {func(p *problem.Problem) { p.Kind = problem.DiskHung }, false},
	} {
		p := present[0]
		c.change(&p)
		if (heard(t, store, now, p)[0].MutedUntil != "") != c.muted {
			t.Errorf("%s: want muted %v", name, c.muted)
		}
	}
}

func TestMutesAreChosenByNameMachineOrDiskAndEndedEarly(t *testing.T) {
	store, present := newStore(t), threeMachines(site.Package).lose("cs1", "cs2").Problems(now)
	for _, step := range []struct {
		subject string
		lasts   time.Duration
		present []problem.Problem
		muted   int
	}{
		{"n2", time.Hour, present, 1}, {"/d1", time.Hour, present, 2}, {"n1", 0, present, 1},
		{"cs2", 0, nil, 0}, // the problem is over for the moment
		{"", longestMute, present, 2}, {"", 0, nil, 0},
	} {
		_, err := Mute(t.Context(), store, step.present, problem.ChunkserverDown, step.subject, step.lasts, now)
		must(t, err)
		muted := 0
		for _, p := range heard(t, store, now, present...) {
			muted += min(len(p.MutedUntil), 1)
		}
		if muted != step.muted {
			t.Fatalf("after %q for %v, %d are muted", step.subject, step.lasts, muted)
		}
	}
}

func TestBadMuteIsRefusedAndChangesNothing(t *testing.T) {
	store, present := newStore(t), threeMachines(site.Package).lose("cs1").Problems(now)
	for i := range maxMutes + 1 {
		present = append(present, problem.New(problem.BackupFailing, problem.Volume.Named(fmt.Sprint("v", i)), "fails"))
	}
	for _, c := range []struct {
		kind    problem.Kind
		subject string
		lasts   time.Duration
		want    error
		words   string
	}{
		{problem.ChunkserverDown, "", -time.Second, backend.ErrInvalid, "--for"},
		{problem.ChunkserverDown, "", longestMute + 1, backend.ErrInvalid, "--for"},
		{"typo", "", time.Hour, backend.ErrInvalid, "chunkserver-down cs1"},
		{"typo", "", 0, backend.ErrInvalid, "no kind"},
		{problem.ChunkserverDown, "cs2", time.Hour, backend.ErrNotFound, "chunkserver-down cs1"},
		{problem.DiskFull, "", time.Hour, backend.ErrNotFound, "disk-full"},
		{problem.BackupFailing, "", time.Hour, backend.ErrInvalid, "name a subject"},
	} {
		if _, err := Mute(t.Context(), store, present, c.kind, c.subject, c.lasts, now); !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.words) {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if _, err := store.Record(t.Context(), mutesKey); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("the record of the mutes: %v", err)
	}
}

// Problems of copysets have one key, so their mute cannot tell them apart.
func TestMuteOfSomeCopysetsHoldsBesideOthersWithThatKindOfProblem(t *testing.T) {
	store := newStore(t)
	without := func(copysets string) problem.Problem {
		p := problem.New(problem.NoQuorum, problem.Copysets.Named(copysets), "no quorum")
		p.Facts.Copysets = 1
		return p
	}
	present := []problem.Problem{without("3"), without("7")}
	muted, err := Mute(t.Context(), store, present, problem.NoQuorum, "3", time.Hour, now)
	must(t, err)
	wantNames(t, "the answer", muted, "no-quorum 3 (muted), no-quorum 7 (muted)")
	wantNames(t, "afterwards", heard(t, store, now, present...), "no-quorum 3 (muted), no-quorum 7 (muted)")
	wantNames(t, "with a third", heard(t, store, now, append(present, without("9"))...), "no-quorum 3, no-quorum 7, no-quorum 9")
}
