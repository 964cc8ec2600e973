package store

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// prefixedRecords is the part of a store whose keys begin with a prefix. Targets and access rules name volumes,
// so the records of a CurveBS cluster must not mix with the store's own, or with another cluster's.
type prefixedRecords struct {
	store  backend.RecordStore
	prefix string
}

// recordPrefix begins the keys for a CurveBS cluster. It is short, as a key with the longest name of a target
// leaves little of backend.MaxRecordKey.
func recordPrefix(clusterID string) string {
	sum := sha256.Sum256([]byte(clusterID))
	return fmt.Sprintf("cbs/%x/", sum[:6])
}

func (p *prefixedRecords) Record(ctx context.Context, key string) (backend.Record, error) {
	r, err := p.store.Record(ctx, p.prefix+key)
	r.Key = strings.TrimPrefix(r.Key, p.prefix)
	return r, err
}

func (p *prefixedRecords) Records(ctx context.Context, prefix string) ([]backend.Record, error) {
	records, err := p.store.Records(ctx, p.prefix+prefix)
	return p.trimmed(records), err
}

func (p *prefixedRecords) RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error) {
	records, next, err := p.store.RecordChanges(ctx, p.prefix+prefix, mark)
	return p.trimmed(records), next, err
}

func (p *prefixedRecords) PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error) {
	return p.store.PutRecord(ctx, p.prefix+key, data, version)
}

func (p *prefixedRecords) DeleteRecord(ctx context.Context, key string, version uint64) error {
	return p.store.DeleteRecord(ctx, p.prefix+key, version)
}

func (p *prefixedRecords) trimmed(records []backend.Record) []backend.Record {
	for i := range records {
		records[i].Key = strings.TrimPrefix(records[i].Key, p.prefix)
	}
	return records
}
