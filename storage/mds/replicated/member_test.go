package replicated_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func TestMDSAloneIsAMeta(t *testing.T) {
	tier.SkipQuick(t)
	testkit.TestMeta(t, func(t *testing.T) backend.Meta {
		return startOne(t).withCopyset()
	})
}

func TestAMemberAloneServesAgainAfterARestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		for life := range 4 {
			db := o.store()
			for old := range life {
				if got := get(t, db, fmt.Sprint("zz", old)); got != fmt.Sprint(old) {
					t.Fatalf("life %d: k%d is %q", life, old, got)
				}
			}
			if err := put(t.Context(), db, fmt.Sprint("zz", life), fmt.Sprint(life)); err != nil {
				t.Fatal(err)
			}
			o.stop()
			if err := put(t.Context(), db, "late", "x"); !errors.Is(err, backend.ErrClosed) {
				t.Errorf("update of a closed member: %v", err)
			}
			if err := o.start(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestMetadataOfAProgramThatKnewNoGroupsAreTakenOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := newOne(t)
		old, err := store.OpenBolt(filepath.Join(o.dir, "meta.db"))
		if err != nil {
			t.Fatal(err)
		}
		m, err := mds.New(old, mds.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := m.PutRecord(t.Context(), "k", []byte("v"), 0); err != nil {
			t.Fatal(err)
		}
		cluster, err := m.ClusterID(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		now := o.currentMDS()
		if r, err := now.Record(t.Context(), "k"); err != nil || string(r.Data) != "v" {
			t.Errorf("record %q, %v", r.Data, err)
		}
		if id, err := now.ClusterID(t.Context()); err != nil || id != cluster {
			t.Errorf("cluster %q, %v; was %q", id, err, cluster)
		}
	})
}

func TestThreeMembersAgree(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		db := g.leader().store()
		for i := range 50 {
			if err := put(t.Context(), db, fmt.Sprint("zz", i), "v"); err != nil {
				t.Fatal(err)
			}
		}
		last := g.leader().who().GetApplied()
		for _, o := range g {
			eventually(t, "all have applied", func() bool { return o.who().GetApplied() >= last })
		}
		var marks []store.Mark
		for _, o := range g {
			o.stop()
			s := o.openAlone()
			marks = append(marks, s.Mark())
			s.Close()
		}
		if marks[0] != marks[1] || marks[1] != marks[2] {
			t.Errorf("states %+v", marks)
		}
	})
}
