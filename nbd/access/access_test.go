package access

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

func newRules(t *testing.T, meta backend.Meta) *Rules {
	t.Helper()
	r := New(meta, namesIn(meta), slog.New(slog.DiscardHandler))
	t.Cleanup(func() { r.Close() })
	return r
}

func namesIn(meta backend.Meta) NamesOf {
	return func(ctx context.Context, _ []backend.VolumeID) (map[backend.VolumeID]string, error) {
		all, err := meta.Volumes(ctx, "")
		names := map[backend.VolumeID]string{}
		for _, v := range all {
			names[v.ID] = v.Name
		}
		return names, err
	}
}

func create(t *testing.T, meta backend.Meta, name string) backend.VolumeID {
	t.Helper()
	v, err := meta.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 1 << 20})
	must(t, err)
	return v.ID
}

func openMeta(t *testing.T, volumes ...string) backend.Meta {
	t.Helper()
	b, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	t.Cleanup(func() { b.Close() })
	for _, name := range volumes {
		create(t, b.Meta(), name)
	}
	return b.Meta()
}

var must = testkit.Must

func TestWhoMayUseWhat(t *testing.T) {
	r := newRules(t, openMeta(t, "pg", "db/own", "a"))
	for _, rule := range []Rule{
		{Client: "vm1", Volume: "pg"}, {Client: "vm1", Volume: "/db/", ReadOnly: true}, {Client: "vm1", Volume: "db/own"},
		{Client: "backup", Volume: "/", ReadOnly: true}, {Client: "vm3", Volume: "/"}, {Client: "vm3", Volume: "a", ReadOnly: true},
	} {
		must(t, r.Allow(t.Context(), rule))
	}
	for _, c := range []struct {
		client, volume string
		read, write    bool
	}{
		{"vm1", "pg", true, true}, {"vm1", "/pg", true, true}, {"vm1", "pg@monday", true, true},
		{"vm1", "pg2", false, false}, {"vm1", "pg/2", false, false}, {"vm1", "", false, false},
		{"vm1", "db/1", true, false}, {"vm1", "db/a/b", true, false}, {"vm1", "db", false, false}, {"vm1", "db2/1", false, false},
		{"vm1", "db/own", true, true}, {"vm3", "a", true, false}, {"vm3", "b", true, true},
		{"backup", "pg", true, false}, {"backup", "db/1", true, false},
		{"vm2", "pg", false, false}, {"", "pg", false, false},
	} {
		if read, write := r.May(c.client, c.volume, 0); read != c.read || write != c.write {
			t.Errorf("%s may read %s: %v, write: %v; want %v, %v", c.client, c.volume, read, write, c.read, c.write)
		}
	}
}

func TestRulesAreSharedAndChange(t *testing.T) {
	meta := openMeta(t, "pg")
	here, there := newRules(t, meta), newRules(t, meta)
	must(t, here.Allow(t.Context(), Rule{Client: "vm1", Volume: "pg", ReadOnly: true}))
	must(t, here.Allow(t.Context(), Rule{Client: "vm1", Volume: "pg"})) // replaces it
	for end := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if _, write := there.May("vm1", "pg", 0); write {
			break
		} else if time.Now().After(end) {
			t.Fatal("another gateway does not learn of a rule")
		}
	}
	if err := there.Disallow(t.Context(), "vm1", "db/"); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("no such rule: %v", err)
	}
	must(t, there.Disallow(t.Context(), "vm1", "/pg"))
	if left := here.List(t.Context()); len(left) != 0 {
		t.Errorf("left are %+v", left)
	}
	if read, _ := here.May("vm1", "pg", 0); read {
		t.Error("a removed rule counts")
	}
	for _, bad := range []Rule{{Client: "vm1"}, {Volume: "pg"}, {Client: "a\tb", Volume: "pg"}, {Client: "a/b", Volume: "pg"}, {Client: "vm1", Volume: "pg@monday"}, {Client: "vm1", Volume: "p\x00"},
		{Client: "vm1", Volume: "db/", Create: true}, {Client: "vm1", Volume: "new", Create: true, ReadOnly: true}} {
		if err := here.Allow(t.Context(), bad); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("%+v: %v", bad, err)
		}
	}
}

func TestChangesAtTheSameTimeAllCount(t *testing.T) {
	r := newRules(t, openMeta(t, "a", "b", "c", "d"))
	var all sync.WaitGroup
	volumes := []string{"a", "b", "c", "d"}
	for _, v := range volumes {
		all.Go(func() {
			if err := r.Allow(t.Context(), Rule{Client: "vm1", Volume: v}); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	var got []string
	for _, rule := range r.List(t.Context()) {
		got = append(got, rule.Volume)
	}
	if !slices.Equal(got, volumes) {
		t.Errorf("rules for %q, want %q", got, volumes)
	}
}

// What a newer program has written may be a restriction, so it lets nobody in.
func TestRulesThatAreNotUnderstoodLetNobodyIn(t *testing.T) {
	meta := openMeta(t, "pg", "db")
	for client, data := range map[string]string{
		"newer": `{"format":2,"rules":[{"volume":"pg"}]}`, "field": `{"format":1,"rules":[{"volume":"pg","until":5}]}`,
		"damaged": `{"format":1,"rules":[{"vol`, "name": `{"format":1,"rules":[{"volume":"/pg"}]}`,
		"good": `{"format":1,"rules":[{"volume":"pg"}]}`,
	} {
		_, err := meta.PutRecord(t.Context(), keyPrefix+client, []byte(data), 0)
		must(t, err)
	}
	r := newRules(t, meta)
	r.refresh(t.Context())
	for _, client := range []string{"newer", "field", "damaged", "name", "good"} {
		if read, _ := r.May(client, "pg", 0); read != (client == "good") {
			t.Errorf("%s may read: %v", client, read)
		}
		if err := r.Allow(t.Context(), Rule{Client: client, Volume: "db"}); (err == nil) != (client == "good") {
			t.Errorf("a change of %s: %v", client, err)
		}
	}
}

func TestARecordThatSaysTwoThingsAllowsNothing(t *testing.T) {
	for _, data := range []string{
		`{"format":1,"rules":[{"volume":"v"}]}{"format":1,"rules":[]}`,
		`{"format":1,"rules":[{"volume":"v"},{"volume":"v","read_only":true}]}`,
	} {
		if rules, err := decode(backend.Record{Key: keyPrefix + "vm1", Data: []byte(data)}, false); !errors.Is(err, backend.ErrIO) {
			t.Errorf("%s: %v, %v", data, rules, err)
		}
	}
}
