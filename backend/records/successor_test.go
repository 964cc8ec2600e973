package records

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// Id 0 stands for no volume, and must never lead to one.
func FuzzApply(f *testing.F) {
	f.Add("2", []byte("1"))
	f.Add("0", []byte("7"))
	f.Add("x", []byte("7"))
	f.Fuzz(func(t *testing.T, old string, now []byte) {
		m := Successors{1: 2}
		m.Apply(backend.Record{Key: SuccessorPrefix + old, Data: now})
		m.Latest(1)
		if m.Latest(0) != 0 {
			t.Errorf("id 0 has a successor in %v", m)
		}
	})
}
