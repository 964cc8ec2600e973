package health

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

func put(t *testing.T, store backend.RecordStore, key, data string) {
	_, err := records.Update(t.Context(), store, key, func(backend.Record) ([]byte, error) { return []byte(data), nil })
	must(t, err)
}

func TestReaderFollowsTheServersAndLeavesOldCopiesAlone(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	raw, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, private)
	must(t, err)
	store, bare := newStore(t), Server{Role: "chunkserver", Address: "h1:6710", Site: site.Site{Machine: "n1"}, Refusal: "is revoked"}
	certified, reader := bare, NewRecordsReader(store)
	certified.Certificate = &x509.Certificate{Raw: raw}
	must(t, errors.Join(StoreServer(t.Context(), store, "cs1", certified), StoreServer(t.Context(), store, "cs2", bare)))
	first, err := reader.Read(t.Context())
	must(t, err)
	must(t, errors.Join(StoreServer(t.Context(), store, "cs1", bare), ForgetServer(t.Context(), store, "cs2"), ForgetServer(t.Context(), store, "cs9")))
	second, err := reader.Read(t.Context())
	must(t, err)
	if len(second.Servers) != 1 || !second.Servers["cs1"].Equal(bare) {
		t.Errorf("the second ledger is %+v", second)
	}
	if !first.Servers["cs1"].Equal(certified) || !first.Servers["cs2"].Equal(bare) || certified.Equal(bare) {
		t.Errorf("the first ledger is %+v", first)
	}
}

func TestUnreadableRecordsAreLeftOutAndNoMuteReplacesThem(t *testing.T) {
	store := newStore(t)
	for key, data := range map[string]string{
		serverPrefix + "cs1": `{"format":1}`, serverPrefix + "cs2": `{"format":2}`, serverPrefix + "cs3": "{", serverPrefix + "cs4": `{"format":1,"certificate":"AAAA"}`,
		recordsPrefix + "later": `{"format":1}`, mutesKey: `{"format":2,"mutes":[{}]}`,
	} {
		put(t, store, key, data)
	}
	if l, err := NewRecordsReader(store).Read(t.Context()); err != nil || len(l.Servers) != 1 || l.Mutes != nil {
		t.Errorf("%+v, %v", l, err)
	}
	present := []problem.Problem{problem.New(problem.NoMDS, problem.WholeCluster(), "away")}
	if _, err := Mute(t.Context(), store, present, problem.NoMDS, "", time.Hour, now); !errors.Is(err, backend.ErrNotSupported) {
		t.Errorf("a mute beside those of a later release: %v", err)
	}
}

func FuzzLedgerRecords(f *testing.F) {
	f.Add([]byte(`{"format":1,"address":"h1:6710","site":{"machine":"n1","setup":"chart"}}`))
	f.Add([]byte(`{"format":1,"mutes":[{"kind":"chunkserver-down","type":"chunkserver","name":"cs1","until":"2027-01-01T13:00:00Z","severity":"outage","extent":9}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		e := threeMachines(site.Package).lose("cs1")
		reader := RecordsReader{last: e.Records}
		reader.apply([]backend.Record{{Key: mutesKey, Data: data, Version: 1}, {Key: serverPrefix + "cs1", Data: data, Version: 1}})
		e.Records = reader.last
		all := e.Problems(now)
		if len(all) == 0 || all[0].MutedUntil > now.Add(longestMute+time.Hour).Format(time.RFC3339) {
			t.Errorf("a record has hidden the problem, or muted it for too long: %#v", all)
		}
	})
}
