package cluster_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/cluster"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// stoppedClockStore is the store of a leader whose lease never ends. Only a confirmation tells whether it still leads.
type stoppedClockStore struct {
	store.Store
	confirmation error
}

func (stoppedClockStore) Lease() (uint64, time.Duration)  { return 1, time.Second }
func (stoppedClockStore) Applied() uint64                 { return 1 }
func (s stoppedClockStore) Confirm(context.Context) error { return s.confirmation }

func TestOnlyAConfirmedLeaderEndsForARival(t *testing.T) {
	for name, confirmation := range map[string]error{"another group has the chunkservers": nil, "its own successor has them": backend.ErrClosed} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			db := store.NewMemory()
			server := registerMany(t, newCluster(t, db, newClock(), cluster.Options{}), 1)[0]
			answer := report(server)
			answer.Follows, answer.Metadata.Writer = true, 7
			var ended atomic.Bool
			m, err := mds.New(stoppedClockStore{db, confirmation}, mds.Options{
				Log: quiet, Cluster: &cluster.Options{}, Replaced: func(error) { ended.Store(true) },
				Survey: func(context.Context, backend.ServerID) (backend.Report, error) { return answer, nil },
			})
			if err != nil {
				t.Fatal(err)
			}
			defer m.Close()
			time.Sleep(time.Minute)
			if ended.Load() != (confirmation == nil) {
				t.Errorf("the MDS has ended: %v", ended.Load())
			}
		}))
	}
}
