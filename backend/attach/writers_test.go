package attach

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/process"
)

// oneRecord is a store with a single record, whose MDS may be away.
type oneRecord struct {
	backend.RecordStore
	mu     sync.Mutex
	stored backend.Record
	away   bool
}

func (s *oneRecord) use(change func()) (backend.Record, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.away {
		return backend.Record{}, backend.ErrUnreachable
	}
	change()
	return s.stored, nil
}

func (s *oneRecord) Record(context.Context, string) (backend.Record, error) { return s.use(func() {}) }

func (s *oneRecord) PutRecord(_ context.Context, _ string, data []byte, version uint64) (uint64, error) {
	r, err := s.use(func() { s.stored = backend.Record{Data: data, Version: version + 1} })
	return r.Version, err
}

func adding(l Listed) func(Writers) Writers { return func(all Writers) Writers { return all.With(l) } }

func TestBookSavesInOrderOnceTheMDSIsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &oneRecord{away: true}
		b := NewBook(store, "here", slog.New(slog.DiscardHandler))
		defer b.Close()
		stays, leaves := Listed{Writer: Writer{Name: "stays"}, Volume: 1}, Listed{Writer: Writer{Name: "leaves"}, Volume: 1}
		ended := Listed{Writer: Writer{Process: process.ID{PID: 1, BootID: "earlier"}}, Volume: 1, Gateway: "here"}
		for _, l := range []Listed{stays, leaves, ended} {
			b.Change(t.Context(), "v", adding(l))
		}
		givenUp, giveUp := context.WithCancel(t.Context())
		b.Change(givenUp, "v", func(l Writers) Writers { return l.Outdate(1, func(Listed) bool { return true }) })
		saved := b.Change(t.Context(), "v", func(l Writers) Writers { return l.Without(func(e Listed) bool { return e == leaves }) })
		time.Sleep(time.Minute)
		giveUp()
		store.mu.Lock()
		store.away = false
		store.mu.Unlock()
		err := <-saved
		got := decodeWriters(store.stored.Data)
		if err != nil || !slices.Equal(got, Writers{stays}) {
			t.Errorf("the list is %+v, with error %v", got, err)
		}
	})
}

func TestFullListKeepsItsNewestWriters(t *testing.T) {
	var all Writers
	for n := range 140 {
		all = append(all, Listed{Writer: Writer{Name: fmt.Sprintf("%1000d", n)}})
	}
	kept := decodeWriters(all.encode())
	if len(kept) < 100 || !slices.Equal(kept, all[len(all)-len(kept):]) {
		t.Errorf("%d writers are kept", len(kept))
	}
}

func TestCureCanBePastedIntoAShell(t *testing.T) {
	cure := (&Refusal{Writer: Writer{Name: "Ann's VM@10.0.0.9"}, Volume: "db/pg"}).Cure()
	if !strings.Contains(cure, `volume admit db/pg --client 'Ann'\''s VM@10.0.0.9'`) {
		t.Error(cure)
	}
}

func FuzzWriters(f *testing.F) {
	f.Add(Writers{{Writer: Writer{Name: "pid:1", Process: process.ID{PID: 1}}, Volume: 2, Gateway: "g", Outdated: true, Stamp: 3}}.encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		list := decodeWriters(data)
		again := decodeWriters(list.encode())
		if !slices.Equal(again, list[len(list)-len(again):]) {
			t.Errorf("%+v comes back as %+v", list, again)
		}
	})
}
