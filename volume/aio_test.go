package volume

import (
	"maps"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
)

// passed returns how many requests or pieces each stage has seen, and the shortcut.
func passed(t *testing.T, reg prometheus.Gatherer) map[string]uint64 {
	t.Helper()
	families, err := reg.Gather()
	must(t, err)
	counts := make(map[string]uint64)
	for _, family := range families {
		if family.GetName() == "curve_volume_shortcut_requests_total" {
			counts["shortcut"] = uint64(family.GetMetric()[0].GetCounter().GetValue())
		}
		if family.GetName() == "curve_volume_stage_seconds" {
			for _, m := range family.GetMetric() {
				counts[m.GetLabel()[0].GetValue()] = m.GetHistogram().GetSampleCount()
			}
		}
	}
	return counts
}

func TestSubmitPassesEveryStageOrCountsTheShortcut(t *testing.T) {
	for name, c := range map[string]struct {
		off  int64
		want map[string]uint64
	}{
		"one chunk":  {0, map[string]uint64{"shortcut": 1, "aio": 0, "split": 0, "dispatch": 0, "backend": 1}},
		"two chunks": {scriptGeometry.ChunkSize - 4096, map[string]uint64{"shortcut": 0, "aio": 1, "split": 1, "dispatch": 2, "backend": 2}},
	} {
		reg := prometheus.NewRegistry()
		v := openOn(t, &promptReplicas{}, Options{Stats: NewStats(reg)})
		done := make(signal, 1)
		v.Submit(&Request{Op: backend.OpWrite, Off: c.off, Len: 8192, Data: make([]byte, 8192), Done: done})
		<-done
		if err := v.Close(ctx); err != nil { // split counts after it has sent
			t.Fatal(err)
		}
		if got := passed(t, reg); !maps.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
