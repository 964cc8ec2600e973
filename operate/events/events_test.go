package events

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

func newStore(t *testing.T) backend.RecordStore {
	b, err := embedded.OpenMemory(embedded.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b.Meta()
}

func find(t *testing.T, store backend.RecordStore, f Filter) []Event {
	log, err := NewReader(store).Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return log.Find(f)
}

func add(t *testing.T, store backend.RecordStore, batch ...Event) {
	if err := appendEvents(t.Context(), store, batch); err != nil {
		t.Error(err)
	}
}

func TestSearchIgnoresCaseAndKnowsTheOtherNamesOfCommands(t *testing.T) {
	log := Log{
		{ID: 1, Who: "Alice", Action: "volume snapshot rm", Subject: "db@monday"},
		{ID: 2, Who: "bob", Action: "mds remove", Subject: "mds2"},
		{ID: 3, Who: "bob", Action: "volume rename", Subject: "farm"},
	}
	for text, want := range map[string]int{
		"snapshot rm": 1, "Snapshot Delete": 1, "remove db@monday": 1, "Monday": 1, "alice": 1, "mds rm": 1, "volume mv": 1,
		"delete": 2, "mond": 1, "": 3, "snapshot add": 0, "tuesday": 0,
	} {
		if got := log.Find(Filter{Text: text}); len(got) != want {
			t.Errorf("%q finds %v, want %d events", text, got, want)
		}
	}
}

func TestConcurrentWritersLoseAndRepeatNothing(t *testing.T) {
	store, long := newStore(t), strings.Repeat(`"`, 9000)
	var writers sync.WaitGroup
	for w, source := range []Source{Person, Person, Schedule, System} {
		writers.Go(func() {
			for i := range 40 {
				add(t, store, Event{Source: source, Who: fmt.Sprint(w, i), Subject: long, Detail: long}.bounded())
			}
		})
	}
	writers.Wait()
	again := Event{Source: Person, At: time.Now().UTC()}
	add(t, store, again)
	add(t, store, again)
	all, seen := find(t, store, Filter{}), map[string]bool{}
	for _, e := range all {
		seen[e.Who] = true
	}
	if len(all) != 161 || len(seen) != 161 || all[160].ID != 161 {
		t.Errorf("%d events, of which %d differ", len(all), len(seen))
	}
}

func TestSchedulesDoNotDisplaceWhatPeopleDid(t *testing.T) {
	store := newStore(t)
	add(t, store, Event{Source: Person, Subject: "db@monday"}, Event{Source: Person, Subject: "db2"})
	for i := range ringPages + 50 {
		var batch []Event
		for k := range pageEvents {
			batch = append(batch, Event{Source: Schedule, Detail: fmt.Sprint(i, k)})
		}
		add(t, store, batch...)
	}
	if all, own := find(t, store, Filter{}), find(t, store, Filter{Volume: "db"}); len(all) != 10_000+pageEvents+2 || len(own) != 1 {
		t.Errorf("%d events are kept, and of db: %v", len(all), own)
	}
}

func TestEventWaitsForTheMetadataAndHasNoSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore(t)
		var back atomic.Bool
		w := NewWriter(func(context.Context) (backend.RecordStore, error) {
			if !back.Load() {
				return nil, backend.ErrUnreachable
			}
			return store, nil
		}, "host", slog.New(slog.DiscardHandler))
		go w.Run(t.Context())
		req := &controlpb.CreateBackupRequest{VolumeOrSnapshot: "db\x1b", Place: &controlpb.BackupPlace{Url: "s3://b", SecretKey: "secret", Key: []byte("secret")}}
		info := &grpc.UnaryServerInfo{FullMethod: controlpb.Backups_CreateBackup_FullMethodName}
		for _, outcome := range []error{nil, backend.ErrBusy} {
			if _, err := w.Audit(GatewayCalls, ByGatewayCaller)(t.Context(), req, info, func(context.Context, any) (any, error) { return nil, outcome }); err != outcome {
				t.Errorf("the call returns %v", err)
			}
		}
		back.Store(true)
		time.Sleep(time.Second)
		if got := find(t, store, Filter{}); len(got) != 1 || got[0].Subject != `db\x1b` || got[0].Detail != "place s3://b" || got[0].From != "host" {
			t.Errorf("got %+v", got)
		}
	})
}

func TestEveryChangeAtAGatewayIsAudited(t *testing.T) {
	reads := regexp.MustCompile("^(Get|List|Wait|Verify|Check)")
	for _, service := range []grpc.ServiceDesc{controlpb.Control_ServiceDesc, controlpb.Backups_ServiceDesc, controlpb.Layers_ServiceDesc, controlpb.Tasks_ServiceDesc} {
		for _, m := range service.Methods {
			if _, audited := GatewayCalls[m.MethodName]; audited == reads.MatchString(m.MethodName) {
				t.Errorf("%s: audited is %v", m.MethodName, audited)
			}
		}
	}
}

func FuzzPage(f *testing.F) {
	f.Add([]byte(`{"format":1,"events":[{"id":1,"source":"person"}],"last":1}`))
	f.Add([]byte(`{"format":1,"events":[{"id":1,"source":"person","subject":"stored"},{"id":2,"certificate":"admin a","seen_by_mds":true}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if p, err := decode(backend.Record{Data: data, Version: 1}); (err == nil) != (p.Format == format) {
			t.Errorf("format %d, %v", p.Format, err)
		}
		store, stored := newStore(t), Event{ID: 1, Source: Person, Subject: "stored"}
		add(t, store, stored)
		_ = new(Keeper).Put(t.Context(), store, "gateway thief", backend.Record{Key: headKey, Data: data})
		if all := find(t, store, Filter{}); all[0] != stored || slices.ContainsFunc(all[1:], func(e Event) bool { return e.Certificate != "gateway thief" || e.SeenByMDS }) {
			t.Errorf("the log is %+v", all)
		}
	})
}
