package curvebs

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvesnap"
)

const (
	// taskPoll is how often the snapshot server is asked how far its work is.
	taskPoll = 500 * time.Millisecond
	// clusterCheckTTL is how long the result of checkCluster is cached.
	clusterCheckTTL = time.Minute
)

// snapshotServer is the backend.SnapshotServer of a cluster. Of several servers one leads, and the others refuse
// connections. snapshots.go and clones.go have its methods.
type snapshotServer struct {
	meta   *meta
	client *curvesnap.Client
	// current is the index of the address that has answered last.
	current  atomic.Int64
	verdicts sync.Map // a verdict for each address
}

// clusterCheck records whether a server belonged to this cluster when it was checked.
type clusterCheck struct {
	ours bool
	at   time.Time
}

// SnapshotServer returns nil without Options.SnapshotServers. See backend.Traits.
func (m *meta) SnapshotServer() backend.SnapshotServer {
	if m.snapshots == nil {
		return nil
	}
	return m.snapshots
}

// call makes a call at the server that leads. It returns ErrUnreachable if none answers.
func (s *snapshotServer) call(ctx context.Context, action curvesnap.Action, query curvesnap.Query) (answer curvesnap.Answer, err error) {
	var failures []string
	addresses, first := s.meta.opts.SnapshotServers, int(s.current.Load())
	for i := range addresses {
		at := (first + i) % len(addresses)
		if err = s.checkCluster(ctx, addresses[at]); err == nil {
			answer, err = s.client.Call(ctx, addresses[at], action, query)
		}
		if !errors.Is(err, backend.ErrUnreachable) {
			s.current.Store(int64(at))
			return answer, err
		}
		s.verdicts.Delete(addresses[at]) // another server may come up there
		failures = append(failures, err.Error())
	}
	return answer, fmt.Errorf("the snapshot server of CurveBS is %w: start it, or correct --curve-snapshot-server (%s)",
		backend.ErrUnreachable, strings.Join(failures, "; "))
}

// checkCluster refuses a server of another cluster, which would roll back that cluster's volume of the same name.
func (s *snapshotServer) checkCluster(ctx context.Context, address string) (err error) {
	stored, _ := s.verdicts.Load(address)
	v, known := stored.(clusterCheck)
	if !known || time.Since(v.at) > clusterCheckTTL {
		if v.ours, err = s.seesOurNames(ctx, address); err != nil {
			return err
		}
		s.verdicts.Store(address, clusterCheck{v.ours, time.Now()})
	}
	if !v.ours {
		return fmt.Errorf("%w: the snapshot server at %s belongs to another CurveBS cluster than the MDS at %s: correct --curve-snapshot-server",
			backend.ErrInvalid, address, s.meta.mds.addresses())
	}
	return nil
}

// seesOurNames finds out whether a server uses our MDS, which none of its calls reports. It makes a temporary directory
// with a random name, and asks the server to clone a source that does not exist to that name. Only our server finds the
// name taken.
func (s *snapshotServer) seesOurNames(ctx context.Context, address string) (bool, error) {
	probe := "/curve-nbd-probe-" + rand.Text()
	if _, err := s.client.Call(ctx, address, curvesnap.ListSnapshots, curvesnap.Query{"File": probe}); err != nil {
		return false, err
	}
	var refusal error
	err := s.meta.withDirectories(ctx, probe+"/", func() error {
		ctx, cancel := context.WithTimeout(ctx, MDSFailover)
		defer cancel()
		_, refusal = s.client.Call(ctx, address, curvesnap.Clone, curvesnap.Query{"Source": probe + "-none", "Destination": probe, "Lazy": "false"})
		return cmp.Or[error](refusal, curvesnap.Internal) // any error removes the directory
	})
	if ours := errors.Is(refusal, curvesnap.Exists); ours || errors.Is(refusal, curvesnap.NotFound) {
		return ours, nil
	}
	return false, err
}

// percentOf converts the progress of the server to bytes.
func percentOf(size, percent int64) int64 { return size / 100 * min(max(percent, 0), 100) }
