package monitor

import (
	"context"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func TestForecastFollowsTheLastWeek(t *testing.T) {
	b, err := embedded.OpenMemory(embedded.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	now, used := time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC), int64(0)
	for range 10 * 48 { // 48 GiB a day
		now, used = now.Add(30*time.Minute), used+1<<30
		addUsage(t.Context(), b.Meta(), usageKey, used, now)
	}
	r, _ := b.Meta().Record(t.Context(), usageKey)
	hours, err := decodeUsage(r)
	c := topology.Capacity{UsableBytes: 2 * used, UsedBytes: used}
	if s := forecast(c, 0, hours, now); err != nil || len(hours) != 7*24+1 || s.FullOn != "2027-01-21" || *s.DaysLeft != 10 {
		t.Errorf("%d hours, full on %q, %v", len(hours), s.FullOn, err)
	}
	for _, past := range []Usage{{now.Unix() - day, used}, {now.Unix() - day, 2 * used}, {now.Unix() - 60, 0}} {
		if s := forecast(c, 0, []Usage{past}, now); s.DaysLeft != nil {
			t.Errorf("after %v it is full on %s", past, s.FullOn)
		}
	}
}

func TestViewersShareALoadAndDoNotWaitForOneThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var loads atomic.Int64
		c := newCache(&Monitor{life: t.Context()}, time.Second, func(ctx context.Context) (int64, error) {
			if loads.Add(1) == 2 {
				<-ctx.Done()
			}
			return loads.Load(), ctx.Err()
		})
		c.get()
		time.Sleep(time.Second)
		began := time.Now()
		for range 10 {
			if got := c.get(); got.value != 1 || time.Since(began) > shortTimeout || loads.Load() != 2 {
				t.Fatalf("got %+v after %v and %d loads", got, time.Since(began), loads.Load())
			}
		}
		time.Sleep(loadTimeout)
		if got := c.peek(); got.value != 1 || got.err == nil {
			t.Errorf("after the failure: %+v", got)
		}
		if got, err := c.answer(t.Context(), true); got != 3 || err != nil {
			t.Errorf("a fresh answer: %d, %v", got, err)
		}
	})
}

func FuzzUsageAndQuery(f *testing.F) {
	f.Add(`{"format":1,"hours":[{"at":1,"used_bytes":2}]}`)
	f.Add("limit=-1&offset=3")
	f.Add(`{"format":1,"at":"2027-01-01T00:00:00Z","used_bytes":2}`)
	f.Fuzz(func(t *testing.T, text string) {
		if m := decodeMeasurement(backend.Record{Data: []byte(text)}); m.Format != usageFormat && m != (measurement{}) {
			t.Errorf("accepted %+v", m)
		}
		hours, _ := decodeUsage(backend.Record{Data: []byte(text), Version: 1})
		if s := forecast(topology.Capacity{UsableBytes: 9, UsedBytes: 5}, 0, hours, time.Unix(day, 0)); s.DaysLeft != nil && !(*s.DaysLeft >= 0) {
			t.Errorf("%v days left", *s.DaysLeft)
		}
		values, _ := url.ParseQuery(text)
		if q, err := parseQuery(values); err == nil && min(q.after, q.offset, q.limit) < 0 {
			t.Errorf("accepted %+v", q)
		}
	})
}
