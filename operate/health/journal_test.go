package health

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/events"
)

// unreliable is a store that cannot be read while it is away.
type unreliable struct {
	backend.RecordStore
	away bool
}

func (s *unreliable) Record(ctx context.Context, key string) (backend.Record, error) {
	if s.away {
		return backend.Record{}, backend.ErrUnreachable
	}
	return s.RecordStore.Record(ctx, key)
}

// play runs a Journal with a letter for each second: the problem is there at "x", and not at ".". Between the seconds,
// "|" starts a successor, and "!" takes the store away or brings it back. It returns the events with their second.
func play(t *testing.T, records backend.RecordStore, script string) (got []string) {
	store, at := &unreliable{RecordStore: records}, now
	fresh := Journal{Store: store, Who: "mds", Owner: "cluster", Add: func(e events.Event) {
		got = append(got, fmt.Sprintf("%s %s %s %v", e.Action, e.Problem, e.Subject, e.At.Sub(now).Seconds()))
	}}
	j := fresh
	for _, step := range script {
		var all []problem.Problem
		switch step {
		case '|':
			j = fresh
			continue
		case '!':
			store.away = !store.away
			continue
		case 'x':
			all = append(all, problem.New(problem.DiskHung, problem.Chunkserver.Named("cs1"), "hangs at %v", at))
		}
		j.Note(t.Context(), all, at)
		at = at.Add(time.Second)
	}
	return got
}

func TestProblemHasOneBeginningAndOneEnd(t *testing.T) {
	const begun, ended = "problem begun disk-hung cs1 ", "problem ended disk-hung cs1 "
	for name, c := range map[string]struct {
		script string
		want   []string
	}{
		"an election":            {"xxx.xxx.........", nil},
		"it flickers":            {".xxxx..x....x......", []string{begun + "1", ended + "13"}},
		"it comes back later":    {"xxxx......xxxx......", []string{begun + "0", ended + "4", begun + "10", ended + "14"}},
		"it outlasts a failover": {"xxxx|..........xxxx......", []string{begun + "0", ended + "18"}},
		"it ends in a restart":   {"xxxx|................|................", []string{begun + "0", ended + "14"}},
		"the metadata are away":  {"!xxxx!xxxxxxx|xxxx......", []string{begun + "0", ended + "15"}},
	} {
		store := newStore(t)
		if got := play(t, store, c.script); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if left, err := store.Records(t.Context(), "monitor/"); len(left) > 0 || err != nil {
			t.Errorf("%s: the records %v are left, %v", name, left, err)
		}
	}
}

func FuzzJournalRecord(f *testing.F) {
	f.Add(`{"format":1,"open":[{"kind":"disk-hung","type":"chunkserver","name":"cs1"}]}`)
	f.Add(`{"format":2}`)
	f.Fuzz(func(t *testing.T, data string) {
		store := newStore(t)
		put(t, store, (&Journal{Owner: "cluster"}).key(), " "+data[:min(len(data), 4096)])
		if got := play(t, store, "xxxx................"); !slices.Contains(got, "problem ended disk-hung cs1 4") {
			t.Errorf("the events are %q", got)
		}
	})
}
