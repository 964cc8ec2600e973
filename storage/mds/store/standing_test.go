package store

import (
	"testing"
	"time"
)

func TestStandingKeepsItsFormatAndGoesWithItsVolume(t *testing.T) {
	const golden = "\x01" + `{"volume":7,"resumed":true,"incomplete_since":"1970-01-01T00:00:09Z","lost":true,"given_up":true,"held":true}`
	want := Standing{Volume: 7, Resumed: true, IncompleteSince: time.Unix(9, 0).UTC(), Lost: true, GivenUp: true, Held: true}
	err := NewMemory().Update(t.Context(), func(tx Txn) error {
		if err := ChangeStanding(tx, 7, func(s *Standing) { *s = want }); err != nil {
			return err
		}
		if got, err := tx.Get([]byte("i\x00\x00\x00\x00\x00\x00\x00\x07")); string(got) != golden {
			t.Errorf("stored as %q, %v", got, err)
		}
		if got, err := GetStanding(tx, 7); got != want {
			t.Errorf("read as %+v, %v", got, err)
		}
		if err := DeleteVolume(tx, 7); err != nil {
			return err
		}
		left, err := Standings(tx)
		if len(left) > 0 {
			t.Errorf("a deleted volume has left %+v", left)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
