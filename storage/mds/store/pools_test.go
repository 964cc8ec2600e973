package store

import (
	"bytes"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	storedPool  = "\x01" + `{"name":"bulk","replicas":3,"failure_domain":"zone"}`
	storedSpare = "\x01\x03\x00\x00\x00\x07" + "\x01\x18\x00\x01" + "\x00\x00\x00\x00\x00\x00\x00\x09\x00\x00\x00\x02"
)

func TestStoredPoolsAndSparesKeepTheirMeaning(t *testing.T) {
	if p, err := decodePool([]byte(storedPool)); err != nil || p != (backend.Pool{Name: "bulk", Replicas: 3, Domain: backend.DomainZone}) {
		t.Errorf("the pool is %+v (%v)", p, err)
	}
	s, err := decodeSpare([]byte(storedSpare))
	if err != nil || s.State != SpareReplaced || s.Index != 7 || s.Chunks[0] != (backend.ChunkRef{ID: 9, Copyset: 2, Size: 16 << 20}) {
		t.Errorf("the spare is %+v (%v)", s, err)
	}
}

func FuzzPoolRecords(f *testing.F) {
	f.Add([]byte(storedPool))
	f.Add([]byte(storedSpare))
	f.Fuzz(func(t *testing.T, data []byte) {
		if p, err := decodePool(data); err == nil && (p.Name == "" || p.Replicas < 1) {
			t.Errorf("%+v is accepted", p)
		}
		if s, err := decodeSpare(data); err == nil && !bytes.Equal(s.encode(), data) {
			t.Errorf("%+v has two encodings", s)
		}
	})
}
