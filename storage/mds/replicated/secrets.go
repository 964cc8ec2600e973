package replicated

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

const (
	shareTimeout = 2 * time.Second
	// wipeEvery is the time between two steps of wiping.
	wipeEvery = time.Second
)

// logWipedKey has the last store.Sealing.Wipe that was done in the log.
var logWipedKey = []byte("wiped")

// ShareKeys implements pb.MembersServer.
func (s *service) ShareKeys(_ context.Context, r *pb.StoreKeys) (*pb.StoreKeys, error) {
	if s.opts.Keys == nil {
		return nil, fmt.Errorf("%w: this MDS keeps no store key", backend.ErrNotSupported)
	}
	reply := new(pb.StoreKeys)
	if err := s.opts.Keys.Merge(r.GetKeys()); err != nil {
		reply.Unstored = err.Error()
	}
	reply.Keys = s.opts.Keys.Export()
	return reply, nil
}

// ShareKeys exchanges store keys with all other members. It returns an error if one of them may not have stored all
// keys.
func (m *Member) ShareKeys(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, shareTimeout)
	defer cancel()
	book := m.memberAddresses()
	ids := slices.Sorted(maps.Keys(book))
	errs := make([]error, len(ids))
	var sharing sync.WaitGroup
	for i, id := range ids {
		if id != m.self.ID {
			sharing.Go(func() { errs[i] = m.shareWith(ctx, id, book[id]) })
		}
	}
	sharing.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *Member) shareWith(ctx context.Context, id backend.ServerID, address string) error {
	var reply *pb.StoreKeys
	err := m.askMember(ctx, address, func(ctx context.Context, c pb.MembersClient) (err error) {
		reply, err = c.ShareKeys(pb.ForCluster(ctx, m.self.Cluster), &pb.StoreKeys{Keys: m.opts.Keys.Export()})
		return err
	})
	switch {
	case errors.Is(err, backend.ErrNotSupported), errors.Is(err, backend.ErrDenied):
		return fmt.Errorf("mds%d cannot take the store key, which is %w before 0.6.0: upgrade it", id, backend.ErrNotSupported)
	case err != nil:
		return fmt.Errorf("mds%d is %w, and may lack the store key: start it, or remove it", id, backend.ErrUnreachable)
	}
	_ = m.opts.Keys.Merge(reply.GetKeys()) // the next Refresh has the error
	if reply.GetUnstored() != "" {
		return fmt.Errorf("mds%d cannot use %s", id, reply.GetUnstored())
	}
	return nil
}

// SetLostSecrets sets the problem that this member reports, while it leads, of a missing store key.
func (m *Member) SetLostSecrets(p problem.Problem) {
	p.Subject = problem.WholeCluster()
	m.lostSecrets.Report("secrets", p)
}

// runWipe overwrites the remains of readable secrets in the file and the log, once all secrets are sealed.
func (m *Member) runWipe() {
	said := ""
	for range waits.Ticks(m.life, wipeEvery) {
		err := errors.Join(m.view((*store.State).Wipe), m.wipeLog())
		if err != nil && !errors.Is(err, backend.ErrBusy) && m.life.Err() == nil && err.Error() != said {
			said = err.Error()
			m.log.Warn("old secrets are not overwritten yet", "err", err)
		}
	}
}

// wipeLog drops all entries from the log, and overwrites the log segments that held them.
func (m *Member) wipeLog() error {
	sealing, err := read(m.life, m, store.GetSealing)
	wiped, _ := m.entries.Get(logWipedKey) // it fails only if there is none
	if err != nil || sealing.Wipe == "" || sealing.Wipe == string(wiped) {
		return err
	}
	sealedAt, err := m.mark()
	if err != nil {
		return err
	}
	m.node.SetTrailing(0)
	defer m.node.SetTrailing(trailingLogs)
	m.raftLog.WipeSegments()
	for dropped := false; !dropped || !m.raftLog.SegmentsWiped(); {
		if err := m.node.Snapshot(); err != nil {
			return err
		}
		if first, _ := m.entries.FirstIndex(); !dropped && (first == 0 || first > sealedAt.Index) {
			dropped = true
			m.raftLog.WipeSegments() // old entries may have moved to a new segment meanwhile
		}
		if !waits.Sleep(m.life, wipeEvery/4) {
			return m.life.Err()
		}
	}
	m.log.Info("the raft log has no readable secret any more")
	return m.entries.Set(logWipedKey, []byte(sealing.Wipe))
}
