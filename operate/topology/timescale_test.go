package topology

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func TestTimeScaleIsThatOfTheLeadingMDS(t *testing.T) {
	var s Status
	s.noteScales([]backend.MDSInfo{{TimeScale: 8, Program: "0.5.0"}, {TimeScale: 2, Program: "0.5.0", Leads: true}})
	if s.TimeScale != 2 || len(s.notes.Warnings) != 1 {
		t.Errorf("the scale is %d, with the warnings %q", s.TimeScale, s.notes.Warnings)
	}
}
