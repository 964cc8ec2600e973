package records

import (
	"context"
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// contended has one record with the data "old", and refuses a number of writes with a conflict.
type contended struct {
	store
	conflicts, writes int
}

func (*contended) Record(context.Context, string) (backend.Record, error) {
	return backend.Record{Data: []byte("old"), Version: 1}, nil
}

func (c *contended) PutRecord(context.Context, string, []byte, uint64) (uint64, error) {
	c.writes++
	if c.writes <= c.conflicts {
		return 0, backend.ErrConflict
	}
	return 2, nil
}

func to(data string) func(backend.Record) ([]byte, error) {
	return func(backend.Record) ([]byte, error) { return []byte(data), nil }
}

func TestUpdateOutlastsConflictsAndWritesEqualData(t *testing.T) {
	if version, err := Update(t.Context(), &contended{conflicts: 2 * maxConflicts}, "k", to("old")); version != 2 || err != nil {
		t.Errorf("version %d, %v", version, err)
	}
}

func TestEditGivesUpAndSkipsEqualData(t *testing.T) {
	for _, c := range []struct {
		data              string
		conflicts, writes int
		changed           bool
		err               error
	}{{"old", 0, 0, false, nil}, {"new", 31, 32, true, nil}, {"new", 32, 32, false, backend.ErrBusy}} {
		s := &contended{conflicts: c.conflicts}
		if changed, err := Edit(t.Context(), s, "k", backend.ErrBusy, to(c.data)); changed != c.changed || !errors.Is(err, c.err) || s.writes != c.writes {
			t.Errorf("%+v: changed %v, %v, %d writes", c, changed, err, s.writes)
		}
	}
}
