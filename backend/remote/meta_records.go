package remote

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// Record implements backend.Meta.
func (m *Meta) Record(ctx context.Context, key string) (backend.Record, error) {
	r, err := converted(ask(ctx, m, pb.MetaClient.GetRecord, &pb.GetRecordRequest{Key: []byte(key)}))
	if err == nil && r.Key != key {
		return backend.Record{}, fmt.Errorf("%w: the MDS answered with record %.80q, asked for %q", backend.ErrIO, r.Key, key)
	}
	return r, err
}

// Records implements backend.Meta, in pages.
func (m *Meta) Records(ctx context.Context, prefix string) ([]backend.Record, error) {
	records, _, err := m.RecordChanges(ctx, prefix, 0)
	return records, err
}

// RecordChanges implements backend.Meta, in pages.
func (m *Meta) RecordChanges(ctx context.Context, prefix string, mark uint64) (records []backend.Record, next uint64, err error) {
	d, err := m.listRecords(ctx, prefix, backend.RecordCursor{Mark: mark})
	return d.Records, d.Next.Mark, err
}

// RecordsSince implements backend.RecordFeed. An MDS without a journal only reports whether anything has changed, and
// all records are then listed.
func (m *Meta) RecordsSince(ctx context.Context, prefix string, cursor backend.RecordCursor) (backend.RecordDelta, error) {
	d, err := m.listRecords(ctx, prefix, cursor)
	switch {
	case errors.Is(err, errJournalLost):
	case err != nil, cursor.Mark == 0, cursor.Journal != 0 && d.Next.Journal != 0:
		return d, err
	case d.Next == cursor:
		return backend.RecordDelta{Next: cursor}, nil
	}
	return m.listRecords(ctx, prefix, backend.RecordCursor{})
}

var errJournalLost = errors.New("the pages of a listing are not of one journal")

// listRecords joins the pages of a listing. It returns the cursor of the first page, so that changes made while the
// other pages are fetched are listed again next time.
func (m *Meta) listRecords(ctx context.Context, prefix string, since backend.RecordCursor) (none backend.RecordDelta, _ error) {
	var d backend.RecordDelta
	req := &pb.ListRecordsRequest{Prefix: []byte(prefix), Mark: since.Mark, Journal: since.Journal}
	for size := 0; ; {
		page, err := ask(ctx, m, pb.MetaClient.ListRecords, req)
		if err != nil {
			return none, err
		}
		last := string(req.After)
		if last == "" {
			d.Whole, d.Next = !page.GetDelta(), backend.RecordCursor{Journal: page.GetJournal(), Mark: page.GetMark()}
		} else if since.Journal != 0 && (page.GetJournal() != d.Next.Journal || page.GetDelta() == d.Whole) {
			return none, errJournalLost
		}
		for _, p := range page.GetRecords() {
			r := backend.Record{Key: string(p.GetKey())}
			if deleted := since.Journal != 0 && page.GetDelta() && p.GetVersion() == 0; !deleted {
				r, err = p.ToBackend()
			}
			if err == nil && (r.Key <= last || !strings.HasPrefix(r.Key, prefix)) {
				err = fmt.Errorf("%w: the MDS answered with record %.80q, asked for those of %q after %q", backend.ErrIO, r.Key, prefix, last)
			}
			if err != nil {
				return none, err
			}
			d.Records, last = append(d.Records, r), r.Key
			size += len(r.Key) + len(r.Data)
		}
		switch {
		case !page.GetMore() || len(page.GetRecords()) == 0:
			return d, nil
		case size > backend.MaxRecordBytes/4*5 || len(d.Records) > backend.MaxRecords/4*5: // the margin is for records added during the listing
			return none, fmt.Errorf("%w: the MDS answered with %d records of %d bytes and has more", backend.ErrIO, len(d.Records), size)
		}
		req.After = []byte(last)
	}
}

// PutRecord implements backend.Meta.
func (m *Meta) PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error) {
	// The MDS checks this too, but a far too large message would fail in gRPC with an unclear error.
	if len(data) > backend.MaxRecordData {
		return 0, fmt.Errorf("%w: record %.80q of %d bytes: at most %d", backend.ErrInvalid, key, len(data), backend.MaxRecordData)
	}
	resp, err := ask(ctx, m, pb.MetaClient.PutRecord, &pb.PutRecordRequest{RequestId: newRequestID(), Key: []byte(key), Data: data, Version: version})
	switch {
	case err != nil:
		return 0, err
	case resp.GetVersion() == 0:
		return 0, fmt.Errorf("%w: the MDS answered with version 0 of record %.80q", backend.ErrIO, key)
	}
	return resp.GetVersion(), nil
}

// DeleteRecord implements backend.Meta.
func (m *Meta) DeleteRecord(ctx context.Context, key string, version uint64) error {
	_, err := ask(ctx, m, pb.MetaClient.DeleteRecord, &pb.DeleteRecordRequest{RequestId: newRequestID(), Key: []byte(key), Version: version})
	return err
}

// ClusterID implements backend.Meta.
func (m *Meta) ClusterID(ctx context.Context) (string, error) {
	return converted(ask(ctx, m, pb.MetaClient.GetClusterID, &pb.GetClusterIDRequest{}))
}
