package scsi

import "testing"

func TestStandbyThatIsOfferedPassesPathChecksAndReportsOnlyIO(t *testing.T) {
	wanted := 0
	r, _ := standbyRig(t, Options{Wanted: func() { wanted++ }})
	r.unit.Offer(true)
	r.fails(r.a, turCDB, nil, 0, UnitAttention, AccessStateChanged)
	r.good(r.a, turCDB, nil, 0)
	if got := r.do(r.a, span16(opWrite16, 0, 0, 1), filled(1, 1), 0); got.Status != Busy {
		t.Errorf("a write ends with %+v", got)
	}
	r.unit.Offer(false)
	r.fails(r.a, turCDB, nil, 0, UnitAttention, AccessStateChanged)
	r.fails(r.a, turCDB, nil, 0, NotReady, NotReadyStandby)
	if wanted != 1 {
		t.Errorf("%d commands count as IO", wanted)
	}
}

// A SANITIZE or an eject runs this barrier, which has no CDB, and the unit may go into standby just before.
func TestBarrierFailsInStandby(t *testing.T) {
	r, _ := standbyRig(t, Options{})
	for _, offered := range []bool{false, true} {
		r.unit.Offer(offered)
		if r.unit.quiesce() == nil {
			t.Errorf("offered %v: the barrier has passed without a medium", offered)
		}
	}
}
