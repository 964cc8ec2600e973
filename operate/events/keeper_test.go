package events

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// keptStore is an MDS with a Keeper, as the holder of a certificate sees it.
type keptStore struct {
	backend.RecordStore
	keeper      *Keeper
	certificate string
}

func (s keptStore) PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error) {
	return 0, s.keeper.Put(ctx, s.RecordStore, s.certificate, backend.Record{Key: key, Data: data, Version: version})
}

func numbered(source Source, from, n int) (batch []Event) {
	for i := range n {
		batch = append(batch, Event{Source: source, At: time.Now().UTC(), Subject: fmt.Sprint(from + i)})
	}
	return batch
}

func TestGatewaysLogWhileOldAndNewMDSTakeTurns(t *testing.T) {
	store, total := newStore(t), 0
	var stamped []bool
	for turn := range 6 {
		mds, isNew := store, turn%2 == 1
		if isNew {
			mds = keptStore{store, new(Keeper), "gateway a"}
		}
		for _, n := range []int{3, pageEvents, pageEvents} { // An old MDS leaves more than a page in the head.
			batch := numbered(Person, total, n)
			add(t, mds, batch...)
			add(t, mds, batch...) // The first answer was lost.
			total, stamped = total+n, append(stamped, slices.Repeat([]bool{isNew}, n)...)
		}
		batch := numbered(Person, total, pageEvents)
		add(t, mds, batch...)
		total, stamped = total+pageEvents, append(stamped, slices.Repeat([]bool{isNew}, pageEvents)...)
	}
	all := find(t, store, Filter{})
	if len(all) != total {
		t.Fatalf("%d events, want %d", len(all), total)
	}
	for i, e := range all {
		if e.Subject != fmt.Sprint(i) || (e.Certificate == "gateway a") != stamped[i] {
			t.Fatalf("event %d is %+v", i, e)
		}
	}
}

func TestEventsOfAnOldMDSCannotBeRewritten(t *testing.T) {
	store := newStore(t)
	add(t, store, numbered(Person, 0, pageEvents)...)
	add(t, store, numbered(Person, pageEvents, 2)...)
	before := find(t, store, Filter{})
	changed := slices.Clone(before)
	changed[0].Who, changed[pageEvents].At = "bob", time.Time{}
	for name, c := range map[string]struct {
		key    string
		events []Event
	}{
		"change the head": {headKey, changed[pageEvents:]}, "shorten the head": {headKey, before[pageEvents+1:]},
		"change a page": {"events/person/0", changed[:pageEvents]}, "empty a page": {"events/person/0", nil},
		"shadow an event": {"events/other", changed[:1]},
	} {
		old, _ := store.Record(t.Context(), c.key)
		data, _ := page{Events: c.events}.encode()
		if _, err := (keptStore{store, new(Keeper), "admin a"}).PutRecord(t.Context(), c.key, data, old.Version); !errors.Is(err, backend.ErrDenied) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if after := find(t, store, Filter{}); !slices.Equal(after, before) {
		t.Errorf("the log is %+v", after)
	}
}

func TestFloodDisplacesOnlyItself(t *testing.T) {
	store, keeper := newStore(t), new(Keeper)
	add(t, keptStore{store, keeper, "gateway honest"}, Event{Source: Person, Subject: "kept"})
	if err := keeper.append(t.Context(), store, []Event{{Source: Person, Subject: "kept", Certificate: "gateway thief", Ring: VolumePurged}}); err != nil {
		t.Fatal(err)
	}
	for i := range ringPages + 20 {
		if i == ringPages/2 {
			keeper = new(Keeper) // another MDS leads
		}
		add(t, keptStore{store, keeper, "gateway thief"}, numbered(Source(fmt.Sprint("invented", i)), i*pageEvents, pageEvents)...)
	}
	if all := find(t, store, Filter{}); len(all) != 2+(ringPages+1)*pageEvents || all[1].Subject != "kept" || all[2].Subject != fmt.Sprint(19*pageEvents) {
		t.Errorf("%d events, beginning with %+v", len(all), all[:3])
	}
}

func TestLargestRingGivesWayWhenTheLogIsFull(t *testing.T) {
	store, keeper := newStore(t), new(Keeper)
	add(t, keptStore{store, keeper, "gateway quiet"}, Event{Subject: "kept"})
	for i := range keptPages - 1 { // Empty records stand for the pages of busy gateways.
		if _, err := store.PutRecord(t.Context(), fmt.Sprintf("%s%d/%016x", keptPrefix, i%10, i+2), []byte{0}, 0); err != nil {
			t.Fatal(err)
		}
	}
	add(t, keptStore{store, new(Keeper), "gateway new"}, Event{Subject: "kept"})
	if pages, _ := store.Records(t.Context(), keptPrefix); len(pages) != keptPages || len(find(t, store, Filter{Text: "kept"})) != 2 {
		t.Errorf("%d pages, with %+v", len(pages), find(t, store, Filter{}))
	}
}

func TestOnlyAReportOfTheSameChangeHidesWhatTheMDSHasSeen(t *testing.T) {
	seen := Event{Action: VolumePurged, Subject: "db", VolumeID: 7, Certificate: "gateway a", SeenByMDS: true}
	for name, change := range map[string]func(*Event){
		"":            func(*Event) {},
		"certificate": func(e *Event) { e.Certificate = "gateway b" },
		"volume":      func(e *Event) { e.VolumeID = 8 },
		"name":        func(e *Event) { e.Subject = "tmp" },
		"detail":      func(e *Event) { e.Detail = "" },
		"time":        func(e *Event) { e.At = e.At.Add(-time.Hour) },
	} {
		report := Event{Action: VolumeRemoved, Subject: "/db", Detail: "purge", VolumeID: 7, Certificate: "gateway a"}
		change(&report)
		if shown := (Log{&seen, &report}).withoutEchoes(); !slices.Contains(shown, &report) || slices.Contains(shown, &seen) != (name != "") {
			t.Errorf("with another %q, %d events show", name, len(shown))
		}
	}
}
