package volume

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
)

// passed returns how many requests or pieces each stage has seen.
func passed(t *testing.T, reg prometheus.Gatherer) map[string]uint64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	counts := make(map[string]uint64)
	for _, family := range families {
		if family.GetName() == "curve_volume_stage_seconds" {
			for _, m := range family.GetMetric() {
				counts[m.GetLabel()[0].GetValue()] = m.GetHistogram().GetSampleCount()
			}
		}
	}
	return counts
}

func TestSubmitPassesEveryStage(t *testing.T) {
	reg := prometheus.NewRegistry()
	v := openOn(t, &promptReplicas{}, Options{Stats: NewStats(reg)})
	done := make(signal, 1)
	v.Submit(&Request{Op: backend.OpWrite, Len: 4096, Data: make([]byte, 4096), Done: done})
	<-done
	if err := v.Close(ctx); err != nil { // split counts after it has sent
		t.Fatal(err)
	}
	counts := passed(t, reg)
	for _, stage := range []string{"aio", "split", "dispatch", "backend"} {
		if counts[stage] != 1 {
			t.Errorf("stage %s has seen %d requests, want 1", stage, counts[stage])
		}
	}
}
