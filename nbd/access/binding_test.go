package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

// site has metadata, and checks the rights of the client "vm".
type site struct {
	*testing.T
	*Rules
	meta backend.Meta
}

func newSite(t *testing.T, volumes ...string) site {
	meta := openMeta(t, volumes...)
	return site{t, newRules(t, meta), meta}
}

func (s site) must(_ any, err error) {
	s.Helper()
	must(s.T, err)
}

func (s site) id(name string) backend.VolumeID {
	v, err := s.meta.Volume(s.Context(), name)
	must(s.T, err)
	return v.ID
}

func (s site) allow(name string, readOnly bool) {
	must(s.T, s.Allow(s.Context(), Rule{Client: "vm", Volume: name, ReadOnly: readOnly}))
}

func (s site) rename(name, to string) { s.must(s.meta.RenameVolume(s.Context(), s.id(name), to)) }

// want checks a right, which is "", "r" or "rw", at this gateway and at one that starts now.
func (s site) want(name, right string) {
	s.Helper()
	for _, r := range []*Rules{s.Rules, newRules(s.T, s.meta)} {
		read, write := r.Check(s.Context(), "vm", name, s.id(name))
		if read != (right != "") || write != (right == "rw") {
			s.Errorf("%s: may read: %v, write: %v; want %q", name, read, write, right)
		}
	}
}

func (s site) wantList(want ...string) {
	s.Helper()
	var got []string
	for _, r := range s.List(s.Context()) {
		got = append(got, fmt.Sprint(r.Volume, " ", r.Removed))
	}
	if !slices.Equal(got, want) {
		s.Errorf("the list is %q, want %q", got, want)
	}
}

// storeAsBefore replaces the rules as a gateway of 0.5.0 does, which knows no bindings.
func (s site) storeAsBefore(rules string) {
	s.must(records.Update(s.Context(), s.meta, keyPrefix+"vm", func(backend.Record) ([]byte, error) {
		return []byte(`{"format":1,"rules":[` + rules + `]}`), nil
	}))
}

func TestRuleStaysWithItsVolume(t *testing.T) {
	s, ctx := newSite(t, "db"), t.Context()
	s.allow("db", false)
	s.rename("db", "old")
	create(t, s.meta, "db")
	s.want("old", "rw")
	s.want("db", "")
	if _, write := s.May("vm", "old@monday", s.id("old").At(3)); !write {
		t.Error("the rule is not for a snapshot")
	}
	s.wantList("old false")

	s.allow("db", true)
	s.want("old", "rw")
	s.want("db", "r")
	must(t, s.Disallow(ctx, "vm", "old"))
	s.want("old", "")

	removed := s.id("db")
	s.must(s.meta.RemoveVolume(ctx, "db"))
	create(t, s.meta, "db")
	s.want("db", "")
	s.wantList("db true")
	s.must(s.meta.RecoverVolume(ctx, removed, "back"))
	s.want("back", "r")

	must(t, s.Disallow(ctx, "vm", "back"))
	left, err := s.meta.Records(ctx, watched)
	if len(left) != 0 || err != nil {
		t.Errorf("left are %v, %v", left, err)
	}
}

func TestRuleGoesOnWithTheSuccessorOfARollback(t *testing.T) {
	s := newSite(t, "dir/db")
	s.allow("dir/", false)
	s.allow("dir/db", true)
	for _, old := range []string{"first", "second"} {
		s.rename("dir/db", old)
		must(t, records.NoteSuccessor(t.Context(), s.meta, s.id(old), create(t, s.meta, "dir/db")))
		s.want("dir/db", "r")
		s.want(old, "")
	}
	s.wantList("dir/ false", "dir/db false")
}

func TestRulesOfTheLastReleaseAreBoundAtTheStart(t *testing.T) {
	s := newSite(t, "db", "later")
	s.storeAsBefore(`{"volume":"db"},{"volume":"purged"}`)
	s.Rules = newRules(t, s.meta)
	s.rename("db", "old")
	create(t, s.meta, "db")
	create(t, s.meta, "purged")
	s.want("old", "rw")
	s.want("db", "")
	s.want("purged", "")

	s.storeAsBefore(`{"volume":"later","read_only":true}`)
	s.want("later", "r")
	s.want("old", "")

	must(t, s.Allow(t.Context(), Rule{Client: "vm", Volume: "new", Create: true}))
	stored, err := s.meta.Record(t.Context(), keyPrefix+"vm")
	if string(stored.Data) != `{"format":1,"rules":[{"volume":"later","read_only":true},{"volume":"new"}]}` {
		t.Errorf("that release would refuse %s, %v", stored.Data, err)
	}
}

func TestToCreateIsARightOfItsOwn(t *testing.T) {
	s, ctx := newSite(t, "there"), t.Context()
	if err := s.Allow(ctx, Rule{Client: "vm", Volume: "new"}); !errors.Is(err, backend.ErrNotFound) {
		t.Errorf("a rule for no volume: %v", err)
	}
	if err := s.Allow(ctx, Rule{Client: "vm", Volume: "there", Create: true}); !errors.Is(err, backend.ErrExists) {
		t.Errorf("the right to create a volume that exists: %v", err)
	}
	s.allow("dir/", false)
	for _, name := range []string{"own", "other"} {
		must(t, s.Allow(ctx, Rule{Client: "vm", Volume: name, Create: true}))
	}
	if !s.MayCreate(ctx, "vm", "own") || s.MayCreate(ctx, "vm", "dir/new") || s.MayCreate(ctx, "vm2", "own") {
		t.Error("the right is not for that client and name alone")
	}
	create(t, s.meta, "other")
	must(t, s.Created(ctx, "vm", "own", create(t, s.meta, "own")))
	s.want("own", "rw")
	s.want("other", "")
	if s.MayCreate(ctx, "vm", "own") {
		t.Error("the right can be used again")
	}
}

func FuzzBindingsThatDecodeAreStoredAgainUnchanged(f *testing.F) {
	f.Add([]byte(`{"format":1,"write":{"a":7},"read":{"b":0},"create":{"c":true}}`))
	f.Add([]byte(`{"format":1,"write":{"a":7,"dir/":8},"create":{"a":true,"b":true}}`))
	listed := backend.Record{Key: keyPrefix + "vm", Version: 1,
		Data: []byte(`{"format":1,"rules":[{"volume":"a"},{"volume":"b","read_only":true},{"volume":"c"},{"volume":"dir/"}]}`)}
	f.Fuzz(func(t *testing.T, data []byte) {
		rules, err := decodeBound(listed, backend.Record{Version: 1, Data: data}, false)
		if err != nil {
			return
		}
		for i := range rules {
			rules[i].bound = rules[i].bound || rules[i].isUnbound()
		}
		data, _ = encodeBindings(rules)
		again, err := decodeBound(listed, backend.Record{Version: 1, Data: data}, false)
		if !slices.Equal(again, rules) {
			t.Errorf("%+v have become %+v, %v", rules, again, err)
		}
	})
}

type readOnlyMeta struct{ backend.Meta }

func (readOnlyMeta) PutRecord(context.Context, string, []byte, uint64) (uint64, error) {
	return 0, backend.ErrReadOnly
}

func TestReadOnlyStoreBindsRulesInMemory(t *testing.T) {
	s := newSite(t, "db")
	must(t, s.Close())
	s.storeAsBefore(`{"volume":"db"}`)
	r := newRules(t, readOnlyMeta{s.meta})
	s.rename("db", "old")
	own, _ := r.Check(t.Context(), "vm", "old", s.id("old"))
	next, _ := r.Check(t.Context(), "vm", "db", create(t, s.meta, "db"))
	if !own || next {
		t.Errorf("may read its volume: %v, and the next of that name: %v", own, next)
	}
}
