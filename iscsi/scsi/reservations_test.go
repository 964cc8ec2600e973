package scsi

import (
	"context"
	"errors"
	"testing"
)

func TestReserve6And10(t *testing.T) {
	for _, c := range []struct{ reserve, release []byte }{
		{[]byte{opReserve6, 0, 0, 0, 0, 0}, []byte{opRelease6, 0, 0, 0, 0, 0}},
		{[]byte{opReserve10, 0, 0, 0, 0, 0, 0, 0, 0, 0}, []byte{opRelease10, 0, 0, 0, 0, 0, 0, 0, 0, 0}},
	} {
		r := newRig(t, rigOptions{})
		sense := []byte{opModeSense6, 0, 0x3f, 0, 255, 0}
		r.good(r.a, c.reserve, nil, 0)
		r.good(r.a, c.reserve, nil, 0)
		r.conflicts(r.b, c.reserve, nil)
		r.good(r.b, c.release, nil, 0)
		r.good(r.a, sense, nil, 255)
		for _, cdb := range [][]byte{sense, turCDB, span16(opRead16, 0, 0, 1)} {
			r.conflicts(r.b, cdb, nil)
		}
		r.prConflicts(r.b, saRegister, 0, 0, keyB)
		r.good(r.b, []byte{opInquiry, 0, 0, 0, 96, 0}, nil, 96)
		r.good(r.a, c.release, nil, 0)
		r.good(r.b, c.reserve, nil, 0)
		r.unit.Detach(r.b, nil) // logout
		r.good(r.a, c.reserve, nil, 0)
		r.unit.Reset(func() {})
		r.a.attentions.next()
		r.fails(r.a, append([]byte{c.reserve[0], 1}, c.reserve[2:]...), nil, 0, IllegalRequest, InvalidFieldInCDB)
		r.pr(r.a, saRegister, 0, 0, keyA)
		r.conflicts(r.a, c.reserve, nil)
		r.conflicts(r.a, c.release, nil)
	}
}

// Two gateways serve one volume: each enforces the changes made through the other.
func TestTwoUnitsShareReservations(t *testing.T) {
	store := NewMemoryStore()
	one := newRig(t, rigOptions{unit: Options{Reservations: store}})
	two := newRig(t, rigOptions{unit: Options{Reservations: store}})
	other := two.unit.Attach(initiatorB, Port{ID: 2}, new(aTarget))
	other.attentions.next()
	one.pr(one.a, saRegister, 0, 0, keyA)
	two.pr(other, saRegister, 0, 0, keyB) // swaps against the newer version
	if _, err := one.unit.Refresh(t.Context()); err != nil {
		t.Fatal(err)
	}
	one.pr(one.a, saReserve, exclusiveAccessRegistrantsOnly, keyA, 0)
	if _, err := two.unit.Refresh(t.Context()); err != nil {
		t.Fatal(err)
	}
	two.conflicts(two.b, span16(opRead16, 0, 0, 1), nil) // the same initiator by a path that is not registered
	two.good(other, span16(opRead16, 0, 0, 1), nil, 512)
	one.pr(one.a, saPreempt, exclusiveAccess, keyA, keyB)
	if _, err := two.unit.Refresh(t.Context()); err != nil {
		t.Fatal(err)
	}
	two.expectTold(other, RegistrationsPreempted)
	two.conflicts(other, span16(opRead16, 0, 0, 1), nil)

	b, version, _ := store.Load(context.Background())
	if _, err := store.Swap(context.Background(), version-1, nil); !errors.Is(err, ErrReservationsChanged) {
		t.Errorf("a swap of an old version: %v", err)
	}
	if r, err := decodeReservations(b); err != nil || len(r.Registrations) != 1 {
		t.Errorf("stored %s: %v", b, err)
	}
}

func TestDecodeReservationsRefuses(t *testing.T) {
	for _, text := range []string{
		`[]`, `{`, `{"type":2}`, `{"type":1}`, `{"type":7}`, `{"initiator":"x"}`,
		`{"registrations":[{"initiator":"","key":1}]}`,
		`{"registrations":[{"initiator":"x","key":0}]}`,
		`{"registrations":[{"initiator":"x","key":1},{"initiator":"x","key":2}]}`,
		`{"registrations":[{"initiator":"x","key":1}],"type":1,"initiator":"y"}`,
	} {
		if _, err := decodeReservations([]byte(text)); err == nil {
			t.Errorf("%s was taken", text)
		}
	}
}
