package health

import (
	"context"
	"net"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/topology"
)

type failingRecords struct {
	backend.RecordStore
	err error
}

func (f failingRecords) RecordChanges(context.Context, string, uint64) ([]backend.Record, uint64, error) {
	return nil, 0, f.err
}

func TestEvidenceThatDoesNotArriveIsAProblem(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	must(t, l.Close())
	store, gone := newStore(t), topology.Status{MDS: make([]topology.MDS, 1)}
	gone.MDS[0].Address, gone.MDS[0].Version = l.Addr().String(), "0.5.0"
	for name, c := range map[string]struct {
		store  backend.RecordStore
		status topology.Status
		stale  bool
	}{
		"everything arrives":      {store: store},
		"the MDS keeps no ledger": {store: failingRecords{store, backend.ErrNotSupported}},
		"the ledger times out":    {store: failingRecords{store, context.DeadlineExceeded}, stale: true},
		"no MDS lists gateways":   {store, gone, true},
	} {
		own := Inspect(t.Context(), c.store, nil, c.status).Own
		if stale := len(own) == 1 && own[0].Kind == problem.ViewStale; stale != c.stale {
			t.Errorf("%s: %v", name, own)
		}
	}
}
