package monitor

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
)

func TestHistoryAddsGatewaysOnceASecondDespiteJitter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, random, began := NewSampler(), rand.New(rand.NewPCG(1, 2)), time.Now()
		for i := range 2000 {
			time.Sleep(time.Until(began.Add(time.Duration(1000*i+900+random.IntN(200)) * time.Millisecond)))
			for _, owner := range []string{"a", "b"} {
				l := &pb.Load{Reads: 100, P99Seconds: 1}
				r := &pb.LoadReport{Owner: []byte(owner), Total: l, Volumes: []*pb.LoadReport_Volume{{Name: fmt.Append(nil, i), Load: l}}}
				if _, err := s.ReportLoad(t.Context(), r); err != nil {
					t.Fatal(err)
				}
			}
		}
		h, _ := s.GetLoadHistory(t.Context(), &pb.LoadHistoryRequest{})
		for i, l := range h.Loads {
			if l.Reads != 200 || l.P99Seconds != 1 {
				t.Fatalf("second %d: %v", i, l)
			}
		}
		if len(h.Loads) < keptSeconds-3 || len(s.histories) > maxHistories {
			t.Errorf("%d seconds, and %d volumes with a history", len(h.Loads), len(s.histories))
		}
		time.Sleep(6 * time.Second)
		h, _ = s.GetLoadHistory(t.Context(), &pb.LoadHistoryRequest{After: time.Now().Unix() - 3})
		if list, _ := s.ListLoads(t.Context(), nil); len(list.Gateways) != 0 || len(h.Loads) != 1 || h.Loads[0].Reads != 0 {
			t.Errorf("silent gateways still count: %v, %v", list, h)
		}
	})
}
