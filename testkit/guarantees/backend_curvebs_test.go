package guarantees

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

// fakeCurveBS is a CurveBS cluster. That has no place for records, so each gateway keeps its own.
type fakeCurveBS struct {
	servers *curvetest.Cluster
	records map[string]backend.RecordStore
}

func startCurveBS(t *testing.T) storage {
	servers := curvetest.Start(t, curvetest.Options{SnapshotTime: time.Millisecond})
	servers.Lead(0)
	return &fakeCurveBS{servers, map[string]backend.RecordStore{}}
}

func (f *fakeCurveBS) connect(ctx context.Context, owner string) (*link, error) {
	if f.records[owner] == nil {
		home, err := mds.New(store.NewMemory(), mds.Options{Log: quiet})
		if err != nil {
			return nil, err
		}
		f.records[owner] = home
	}
	var wire cable
	c, err := curvebs.Connect(ctx, curvebs.Options{
		MDS: f.servers.MDS(), SnapshotServers: of(f.servers.SnapshotServer()), User: curvebs.Root, Password: curvetest.RootPassword,
		Owner: owner, Records: f.records[owner], Dial: wire.dial, Log: quiet,
	})
	if err != nil {
		return nil, err
	}
	l := wire.link(c.Meta(), c.Chunks(), func() { c.Close() })
	l.sever = func() error {
		defer l.close()
		wire.cut() // first, as after a crash CurveBS has nothing that is later than the records
		return f.forkRecords(ctx, owner)
	}
	return l, nil
}

// forkRecords gives the owner's next gateway a copy of its records as they are now.
func (f *fakeCurveBS) forkRecords(ctx context.Context, owner string) error {
	home, err := mds.New(store.NewMemory(), mds.Options{Log: quiet})
	if err != nil {
		return err
	}
	all, err := f.records[owner].Records(ctx, "")
	for _, r := range all {
		err = errors.Join(err, errorOf(home.PutRecord(ctx, r.Key, r.Data, 0)))
	}
	f.records[owner] = home
	return err
}

func (f *fakeCurveBS) endLeader() { f.servers.Kill(0) }
